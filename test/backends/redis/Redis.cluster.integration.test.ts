import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import * as Redis from "effect-lock/layers/Redis"
import { Cluster } from "ioredis"
import { reader } from "../../../src/internal/common/contract/parts.ts"
import { failureOf } from "../../support/backends/operations.ts"
import { isInstalled, operations } from "../../support/backends/redisLocks.ts"
import { startNode } from "../../support/servers/singleNodeCluster.ts"
import { until } from "../../support/until.ts"

describe.skipIf(!isInstalled("redis-server"))("a Cluster", { concurrent: true }, () => {
  it.live("all Redis keys of a lock are in one slot, however its key is spelled", () =>
    Effect.gen(function*() {
      const { cluster, visitor } = yield* startNode(0, 16_383)
      const spaces = [["", "{n}"], ["", "{}"], ["", ""], ["{app}:", "}"], ["a{", "n"], ["}", "{"]] as const
      for (const [keyPrefix, namespace] of spaces) {
        const backend = yield* Redis.make({ client: yield* cluster(keyPrefix), namespace })
        const locks = operations(backend)
        for (const key of ["k", "{a}b", "a}{b", "{}", "}{", "ключ"]) {
          const reading = { key, part: reader, ttl: Duration.minutes(5) }
          const { handle } = yield* locks.acquire("{}a", reading)
          assert.strictEqual((yield* locks.renew("{}a", handle, reading))._tag, "Renewed")
          yield* locks.release("b", undefined, { key, unanswered: true })
          const keys = yield* until(
            "the waiter has a reservation",
            Effect.andThen(locks.queue("c", { key }), visitor.keys),
            (keys) => keys.some((name) => name.endsWith(":r"))
          )
          const slots = yield* Effect.forEach(keys, (key) => visitor.call("CLUSTER", "KEYSLOT", key))
          assert.lengthOf(keys, 6, keys.join(" "))
          assert.strictEqual(new Set(slots).size, 1, keys.join(" "))
          yield* visitor.call("FLUSHALL")
        }
      }
    }))

  it.live("the layer refuses a keyPrefix whose empty braces would spread a lock over several slots", () =>
    Effect.gen(function*() {
      const error = yield* failureOf(Redis.make({ client: new Cluster([], { lazyConnect: true, keyPrefix: "a{}:" }) }))
      assert.match(error.message, /Misconfigured: .* keyPrefix with empty braces/)
    }))

  it.live("a slot that no node serves is an outage, not contention", () =>
    Effect.gen(function*() {
      const { cluster, visitor } = yield* startNode(0, 16_000)
      const client = yield* cluster()
      const locks = operations(yield* Redis.make({ client }))
      const served: Array<string> = []
      const unserved: Array<string> = []
      for (let index = 0; unserved.length === 0 || served.length === 0; index++) {
        const slot = Number(yield* visitor.call("CLUSTER", "KEYSLOT", `key-${index}`))
        ;(slot <= 16_000 ? served : unserved).push(`key-${index}`)
      }
      yield* locks.acquire("a", { key: served[0] ?? "" })
      const error = yield* failureOf(locks.tryAcquire("a", { key: unserved[0] ?? "" }))
      assert.isTrue(error.isRetryable, error.message)
    }))

  it.live("a plain client can use a node that serves all slots", () =>
    Effect.gen(function*() {
      const { open } = yield* startNode(0, 16_383)
      const locks = yield* open()
      const { handle } = yield* locks.acquire("a")
      assert.strictEqual(yield* locks.release("a", handle), "Released")
    }))
})
