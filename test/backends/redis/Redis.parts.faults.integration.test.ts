/** The lease of a part on real servers, with late wake-ups, a replica, a dead connection and a lost write. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Logger, Schedule } from "effect"
import { LockBackend, Permits } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { type Operations } from "../../support/backends/operations.ts"
import { budget, isInstalled, operations, start, visitor as visit } from "../../support/backends/redisLocks.ts"
import { immediately } from "../../support/immediately.ts"
import { redisBalancer } from "../../support/servers/RedisBalancer.ts"
import { redisPair } from "../../support/servers/RedisPair.ts"
import { relay } from "../../support/servers/relay.ts"
import { inTime, until } from "../../support/until.ts"
import { watchLoss } from "../../support/watchedLock.ts"

const one = { permits: 1, limit: 2 }
const both = { permits: 2, limit: 2 }

const open = (url: string) => Effect.map(Effect.orDie(RedisLock.make({ url, acceptEviction: true })), operations)

const on = ({ backend }: Operations) => <A, E, R>(self: Effect.Effect<A, E, R>) =>
  Effect.provide(Effect.provideService(self, LockBackend, backend), Logger.layer([]))

const holdersOf = ({ backend }: Operations) =>
  Effect.map(backend.inspect({ key: "k", budget }), (holders) => holders.map(({ ownerId }) => ownerId).sort())

const awaitTurnOf = ({ backend }: Operations, ownerId: string) => backend.awaitTurn!({ key: "k", ownerId, part: one })

/** Retries until a server answers. */
const patiently = <A, E extends { readonly _tag: string }, R>(self: Effect.Effect<A, E, R>) =>
  Effect.retry(self, { schedule: Schedule.spaced(20), while: ({ _tag }) => _tag === "LockBackendError" })

describe.skipIf(!isInstalled("redis-server"))("parts on Redis under faults", { concurrent: true }, () => {
  // The script of a plain lock keeps all of the lock for the waiter, and the script of a part keeps a part.
  for (const [before, part] of [["all of the lock", undefined], ["all permits", both]] as const) {
    it.live(`a late wake-up grants no part, after a holder of ${before}`, () =>
      Effect.gen(function*() {
        const { open: direct, server } = yield* start()
        const balancer = yield* redisBalancer(() => server.port)
        const [others, waiter] = [yield* direct(), yield* open(balancer.url)]
        const options = { part: one, ttl: Duration.millis(200) }
        const first = yield* others.acquire("a", { part })
        yield* waiter.queue("b", options)
        yield* balancer.hold
        yield* others.release("a", first.handle, { part })
        yield* until("the reservation has expired", Effect.map(holdersOf(others), (holders) => holders.length === 0))
        const second = yield* others.acquire("c", { part: both })
        const called = yield* Effect.forkChild(awaitTurnOf(waiter, "b"), immediately)
        yield* balancer.letGo
        yield* until("the message comes", () => balancer.messages() > 0)
        yield* inTime("the waiter is woken", Fiber.join(called))
        yield* waiter.queue("b", { part: one })
        assert.deepStrictEqual(yield* holdersOf(others), ["c"])
        yield* others.release("c", second.handle, { part: both })
        yield* inTime("the waiter is woken again", awaitTurnOf(waiter, "b"))
        yield* waiter.acquire("b", { part: one })
      }))
  }

  it.live("no part is reserved for a waiter that subscribes on the replica, and no wake-up is published", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const [master, replica] = [pair.master(), pair.replica()]
      const [visitor, onReplica] = [yield* visit(master.port), yield* visit(replica.port)]
      const balancer = yield* redisBalancer(() => master.port)
      const [others, misrouted] = [yield* open(master.url), yield* open(balancer.url)]
      yield* others.acquire("stays", { part: one })
      const { handle } = yield* others.acquire("a", { part: one })
      yield* misrouted.queue("b", { part: one })
      assert.strictEqual(yield* visitor.call("ZCARD", "lock::{k}:q"), 1)
      yield* balancer.route(() => replica.port)
      yield* visitor.call("CLIENT", "KILL", "TYPE", "pubsub")
      const channels = Effect.map(onReplica.call("PUBSUB", "CHANNELS", "*"), (list) => (list as Array<string>).length)
      yield* until("it listens on the replica", Effect.map(channels, (count) => count > 0))

      yield* others.release("a", handle, { part: one })
      assert.deepStrictEqual(yield* holdersOf(others), ["stays"])
      assert.notMatch(String(yield* visitor.call("INFO", "commandstats")), /cmdstat_publish/)
      yield* others.acquire("c", { part: one })
      yield* misrouted.queue("b", { part: one })
      assert.deepStrictEqual(yield* holdersOf(others), ["c", "stays"])
    }))

  it.live("a holder with a dead connection stops trusting its part before the server grants the permit again", () =>
    Effect.gen(function*() {
      const { open: direct, server } = yield* start()
      const way = yield* relay(server.port)
      const [others, cutOff] = [yield* direct(), yield* open(`redis://127.0.0.1:${way.port}`)]
      // It keeps the record of the lock alive, so the part has to end by itself.
      yield* others.acquire("stays", { part: one, ttl: Duration.minutes(5) })
      const lease = yield* patiently(on(cutOff)(Permits.make("k", 2, { ttl: "1 second" }).takeScoped(1)))
      yield* watchLoss(lease)
      way.set({ withholdRequests: true, withholdReplies: true })
      yield* until(
        "another gets the permit",
        Effect.map(others.tryAcquire("next", { part: one }), ({ _tag }) => _tag === "Acquired")
      )
      assert.strictEqual(Duration.toMillis(yield* lease.remaining), 0)
      // The renewals that were on their way arrive now.
      way.heal("arrives")
      yield* inTime("the lease is lost", Effect.flip(lease.lost))
      yield* until("its requests have arrived", Effect.isSuccess(holdersOf(cutOff)))
      assert.deepStrictEqual(yield* holdersOf(others), ["next", "stays"])
    }))

  it.live("a part that is lost in a failover fails its next renewal, which does not restore it", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const balancer = yield* redisBalancer(() => pair.master().port)
      const [holder, visitor] = [yield* open(balancer.url), yield* visit(pair.master().port)]
      const take = (key: string) => on(holder)(Permits.make(key, 2, { ttl: "5 minutes" }).takeScoped(1))
      const kept = yield* Effect.forEach(["k", "full"], take)
      // `WAIT` is for the writes of its own connection.
      yield* visitor.call("SET", "later", "1")
      yield* visitor.call("WAIT", 1, 0)
      yield* pair.part
      // The new master knows of one part of the first two locks, and nothing of the others.
      const lost = yield* Effect.forEach(["k", "full", "free", "anew"], take)
      yield* Effect.forEach(lost, watchLoss)
      yield* pair.crash
      const others = yield* open(pair.master().url)
      for (const key of ["full", "anew"]) yield* others.acquire("next", { key, part: one, ttl: Duration.minutes(5) })

      for (const lease of lost) {
        const failure = yield* inTime("the renewal is answered", Effect.flip(patiently(lease.renew)))
        assert.strictEqual(failure._tag, "LockLost", lease.key)
        assert.strictEqual(yield* lease.state, "Lost")
      }
      for (const lease of kept) yield* inTime("a part that was replicated is renewed", patiently(lease.renew))
      const owners = (key: string) =>
        Effect.map(others.backend.inspect({ key, budget }), (holders) => holders.map(({ ownerId }) => ownerId))
      assert.sameMembers(yield* owners("k"), [kept[0]!.ownerId])
      assert.sameMembers(yield* owners("full"), [kept[1]!.ownerId, "next"])
      assert.sameMembers(yield* owners("free"), [])
      assert.sameMembers(yield* owners("anew"), ["next"])
    }))
})
