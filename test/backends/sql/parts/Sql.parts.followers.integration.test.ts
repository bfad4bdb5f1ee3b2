/**
 * With `wakeUp: "listen"`, the callers of one process get their permits together, and processes keep their order.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Latch } from "effect"
import { LockBackend, Permits } from "effect-lock"
import { parseQueue } from "../../../../src/backends/sql/postgres/queueEntries.ts"
import { type Part, reader } from "../../../../src/internal/common/contract/parts.ts"
import { postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { until } from "../../../support/until.ts"
import { budget, hours, intercepting, of, type partsOf, partsOn, setUp, withFrozenClock } from "./parts.ts"

const all = { concurrency: "unbounded" } as const
const listen = { wakeUp: "listen" } as const
const postgres = { database: postgresDatabase() }

/** The attempts that are granted in one batch. `a` waits, `a1` and `a2` follow it, and any longer name is a newcomer. */
const served = (locks: ReturnType<typeof partsOf>, part: Part, ...ownerIds: ReadonlyArray<string>) =>
  Effect.map(
    Effect.forEach(ownerIds, (ownerId) => {
      const [willWait, follows] = [ownerId.length === 1, ownerId.length === 2]
      return locks.tryAcquire(ownerId, { part, ttl: hours(1), budget, willWait, follows })
    }, all),
    (replies) => ownerIds.filter((_, index) => replies[index]!._tag === "Acquired")
  )

/** A lock that has just become free. The waiter `a` is first in its queue, and `b` of another process second. */
const freed = (ofA: Part, ofB: Part | undefined) =>
  Effect.gen(function*() {
    const { open, root } = yield* setUp(postgres)
    // The clock stands, so that no turn ends.
    const clock = { now: Date.now() }
    const a = yield* partsOn(withFrozenClock(root, clock), listen)
    const b = yield* partsOn(withFrozenClock(yield* open, clock), listen)
    const holder = yield* a.take("holder", of(1, 1))
    yield* a.waits("a", ofA)
    yield* b.waits("b", ofB)
    yield* a.releaseGrant(holder)
    return { a, b, root }
  })

describe.skipIf(!hasPostgres)("the followers of a waiter in PostgreSQL's queue", { concurrent: true }, () => {
  const permit = of(1, 3)

  it.live("are served with it, in their order and up to the limit, and the next process is then first", () =>
    Effect.gen(function*() {
      const { a, b, root } = yield* freed(permit, permit)
      assert.deepStrictEqual(yield* served(a, permit, "a1", "newcomer", "a2", "a3", "a"), ["a1", "a2", "a"])
      const [row] = yield* root<{ queue: string }>`SELECT queue FROM effect_lock`
      assert.deepStrictEqual(parseQueue(row!.queue).map(({ owner }) => owner), ["b"])
      for (const ownerId of ["a1", "a2"]) yield* a.release(ownerId, undefined, { part: permit })
      assert.deepStrictEqual(yield* served(a, permit, "c", "c1"), [])
      assert.deepStrictEqual(yield* served(b, permit, "b", "b1", "b2"), ["b", "b1"])
    }))

  it.live("get nothing without it, or while another process is first", () =>
    Effect.gen(function*() {
      const { a, b } = yield* freed(permit, permit)
      assert.deepStrictEqual(yield* served(a, permit, "a1", "a2"), [])
      assert.deepStrictEqual(yield* served(b, permit, "b", "b1"), [])
    }))

  it.live("pass neither a writer nor a caller that needs more", () =>
    Effect.gen(function*() {
      for (const [ofA, ofB] of [[reader, undefined], [permit, of(2, 3)]] as const) {
        const { a } = yield* freed(ofA, ofB)
        assert.deepStrictEqual(yield* served(a, ofA, "a", "a1"), ["a"])
      }
    }))

  it.live("don't pass a waiter of a version that stores no part", () =>
    Effect.gen(function*() {
      const { a, root } = yield* freed(permit, permit)
      yield* root`UPDATE effect_lock SET queue = queue || '|old|'`
      assert.deepStrictEqual(yield* served(a, permit, "a", "a1"), ["a"])
    }))

  it.live("don't take what a waiter that polls has reserved", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(postgres)
      // The clock stands, so that the reservation lasts.
      const client = withFrozenClock(root, { now: Date.now() })
      const [polls, a] = [yield* partsOn(client), yield* partsOn(client, listen)]
      const holder = yield* locks.take("holder", of(3, 3))
      yield* polls.waits("polls", of(3, 3))
      yield* a.waits("a", permit)
      yield* locks.releaseGrant(holder)
      assert.deepStrictEqual(yield* served(a, permit, "a", "a1"), ["a"])
    }))

  it.live("need a few writes for 40 permits, not one each, even on few connections", () =>
    Effect.gen(function*() {
      const { locks, open, root } = yield* setUp(postgres)
      const holder = yield* locks.take("holder", of(40, 40))
      const permits = Permits.make("k", 40, { wait: "5 minutes", ttl: "1 hour", operationTimeout: budget })
      const allInside = yield* Latch.make()
      let [inside, grants] = [0, 0]
      const work = Effect.suspend(() => ++inside === 40 ? allInside.open : allInside.await)
      const callers = yield* Effect.forEach([1, 2], (processes) =>
        Effect.gen(function*() {
          const counted = intercepting(
            yield* open,
            (text, send) => Effect.andThen(Effect.sync(() => grants += Number(text.startsWith("WITH bound"))), send)
          )
          const { backend } = yield* partsOn(counted, { ...listen, connections: 3 })
          const twenty = Effect.replicateEffect(permits.withPermit(work), 20, all)
          const fiber = yield* Effect.forkScoped(Effect.provideService(twenty, LockBackend, backend))
          const queue = root<{ queue: string }>`SELECT queue FROM effect_lock`
          yield* until("it waits", Effect.map(queue, ([row]) => parseQueue(row!.queue).length === processes))
          return fiber
        }))
      yield* locks.releaseGrant(holder)
      yield* Fiber.joinAll(callers)
      // Two, unless a waiter happens to poll before its wake-up comes.
      assert.isAtLeast(grants, 2)
      assert.isAtMost(grants, 6)
    }))
})
