/** `drill` during a correct failover of Redis. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { readFileSync } from "node:fs"
import { effectLock, folder } from "../../support/commandLine.ts"
import { redisBalancer } from "../../support/servers/RedisBalancer.ts"
import { redisPair } from "../../support/servers/RedisPair.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import { options, reportsIn } from "./drillReports.ts"

describe.skipIf(!isInstalled("redis-server"))("a drill", () => {
  it.live("a drill through a coordinated failover finds one holder at a time", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const { url } = yield* redisBalancer(() => pair.master().port)
      const at = yield* folder
      const drill = yield* effectLock(["drill", ...options, "--for", "1h", "--json", "--svg", `${at}/drill.svg`, url])
      const handOvers = () => reportsIn(drill.stdout()).at(-1)?.handOvers ?? 0
      yield* until("the lock changes hands", () => handOvers() > 2)
      yield* pair.switchOver
      const before = handOvers()
      yield* until("it does so on the other server", () => handOvers() > before + 2)
      drill.signal("SIGINT")
      assert.strictEqual(yield* drill.ended, 0, drill.stdout() + drill.stderr())
      const last = reportsIn(drill.stdout()).at(-1)!
      assert.deepStrictEqual([last.overlaps, last.violations], [[], []])
      assert.include(readFileSync(`${at}/drill.svg`, "utf8"), "<rect")
    }))
})
