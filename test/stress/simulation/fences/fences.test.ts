import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Package from "effect-lock"
import * as RedisFence from "effect-lock/fences/Redis"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { inMemory, inRedis, rules } from "./rules.ts"

for (const [where, counter] of [["in memory", inMemory], ["in Redis", inRedis]] as const) {
  describe.skipIf(counter === inRedis && !isInstalled("redis-server"))(`a fence ${where}`, () => {
    for (const [name, rule] of Object.entries(rules)) {
      it.live(
        name,
        () => Effect.map(Effect.flatMap(counter({ ...Package, RedisFence }), rule), (holds) => assert.isTrue(holds))
      )
    }
  })
}
