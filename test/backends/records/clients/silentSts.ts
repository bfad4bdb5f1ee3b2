/** The history that the quick and the full test of a silent STS share. */
import { assert } from "@effect/vitest"
import { Effect } from "effect"
import * as S3 from "effect-lock/layers/S3"
import { tried } from "../../../support/backends/storeLocks.ts"
import { awsOptions } from "../../../support/servers/stores.ts"
import { type Limits, until } from "../../../support/until.ts"
import { bucket, webIdentity } from "./awsAndAzureDoubles.ts"

/** STS never answers the first request for credentials, and the same backend gets a lock within `limits`. */
export const assertOutlastsSilentSts = Effect.fnUntraced(function*(requestHandler: object, limits?: Limits) {
  const [sts, { port }] = [yield* webIdentity(), yield* bucket()]
  sts.isSilent = () => sts.requests === 1
  const { endpoint, region } = awsOptions(port)
  const same = Effect.succeed(yield* S3.make({ bucket: "my-locks", options: { endpoint, region, requestHandler } }))
  yield* until("the lock is granted", tried(same), (outcome) => outcome === "granted", limits)
  assert.isAbove(sts.requests, 1)
})
