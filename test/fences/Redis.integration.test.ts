/** The prelude, before scripts that a test chooses. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Fence } from "effect-lock"
import * as RedisFence from "effect-lock/fences/Redis"
import { isInstalled, start } from "../support/backends/redisLocks.ts"
import { slots } from "../support/servers/RedisServer.ts"
import { until } from "../support/until.ts"
import { leaseWith } from "./leases.ts"

describe.skipIf(!isInstalled("redis-server"))("the fence of a script", () => {
  it.live("a fenced script keeps its keys, arguments, result and errors", () =>
    Effect.gen(function*() {
      const { visitor } = yield* start()
      const { run } = yield* RedisFence.claim(visitor.driver, yield* leaseWith(1n))
      const answer = yield* run("return {#KEYS, KEYS[1], #ARGV, ARGV[1], ARGV[2]}", ["k"], ["a", "b"])
      assert.deepStrictEqual(answer, [1, "k", 2, "a", "b"])
      const error = yield* Effect.flip(run("return redis.call('INCR', KEYS[1], 'x')", ["k"]))
      assert.instanceOf(error, Fence.RegisterError)
    }))

  it.live("the fence is in the same cluster slot as its data", () =>
    Effect.gen(function*() {
      const { visitor } = yield* start("--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.0.1")
      yield* visitor.call("CLUSTER", "ADDSLOTS", ...slots(0, 16_383))
      const info = Effect.map(visitor.call("CLUSTER", "INFO"), (info) => /cluster_state:ok/.test(String(info)))
      yield* until("the cluster is up", info)
      const lease = yield* leaseWith(1n)
      for (const key of ["k", "stock:7", "{a}b", "a{b}c{d}", "ключ"]) {
        const { run } = yield* RedisFence.claim(visitor.driver, lease, key)
        assert.strictEqual(yield* run("return redis.call('SET', KEYS[1], 1)", [key]), "OK")
      }
    }))
})
