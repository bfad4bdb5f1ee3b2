import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Scripts from "../../../src/backends/redlock/scripts.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { master } from "./masters.ts"
import { checks, on } from "./scriptChecks.ts"

describe.skipIf(!isInstalled("redis-server"))("a master of Redlock", () => {
  it.live.each(Object.entries(checks))("%s", ([, check]) =>
    Effect.gen(function*() {
      const { client } = yield* master()
      yield* check(yield* on(client, Scripts.take.source))
    }))
})
