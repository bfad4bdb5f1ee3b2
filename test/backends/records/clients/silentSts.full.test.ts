/** The layer's own timeout for STS, in real time. */
import { it } from "@effect/vitest"
import { assertOutlastsSilentSts } from "./silentSts.ts"

// The SDK's own timeout is a minute, so the last attempt must begin and end before that.
it.live("a request that STS never answers is repeated before the SDK would give it up", () =>
  assertOutlastsSilentSts({}, { within: "45 seconds" }))
