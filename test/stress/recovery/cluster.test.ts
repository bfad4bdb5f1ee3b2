/** Pending releases on a real Redis Cluster, whose shards fail one at a time. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Logger, Schedule } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { backendAt, patient } from "../../support/backends/storeLocks.ts"
import { untilNothingIsPending } from "../../support/recovery.ts"
import { redisCluster } from "../../support/servers/RedisCluster.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

const options = { ttl: "20 minutes", operationTimeout: "1 second" } as const

/** Two processes, of which the first holds the lock `k`. */
const setUp = Effect.gen(function*() {
  const cluster = yield* redisCluster
  const own = yield* backendAt(cluster.url)
  const inOther = Effect.provideService(LockBackend, yield* backendAt(cluster.url))
  const lease = yield* Effect.provideService(Lock.withLock("k", options), LockBackend, own)
  const names = yield* Effect.forEach(cluster.nodes, ({ call }) => call("KEYS", "*"))
  const [, tag] = /\{(.*?)\}/.exec(names.join())!
  const owners = inOther(Lock.inspect("k")).pipe(
    Effect.retry({ times: 100, schedule: Schedule.spaced("100 millis") }),
    Effect.map((holders) => holders.map(({ ownerId }) => ownerId))
  )
  return { cluster, own, inOther, lease, owners, tag: tag! }
})

const quiet = Effect.provide(Logger.layer([]))

describe.skipIf(!isInstalled("redis-server"))("recovery on a Cluster", { concurrent: true }, () => {
  it.live("a release that a hung master has not answered reaches its promoted replica", () =>
    Effect.gen(function*() {
      const { cluster, lease, own, owners, tag } = yield* setUp
      const master = yield* cluster.masterOf(tag)
      const hang = master.call("CLIENT", "PAUSE", 600_000, "WRITE")
      yield* Effect.asVoid(cluster.failOver(tag, Effect.andThen(hang, lease.release)))
      yield* untilNothingIsPending(own)
      assert.isEmpty(yield* owners)
    }).pipe(quiet))

  it.live("a release that fails while its slot moves gets through afterwards", () =>
    Effect.gen(function*() {
      const { cluster, inOther, lease, own, owners, tag } = yield* setUp
      const move = yield* cluster.move(tag)
      yield* move.carry((yield* move.remainingKeys)[0]!)
      yield* lease.release
      assert.deepStrictEqual(yield* owners, [lease.ownerId])
      yield* move.finish
      yield* untilNothingIsPending(own)
      assert.isEmpty(yield* owners)
      yield* inOther(Lock.guard(Effect.void, "k", patient))
    }).pipe(quiet))
})
