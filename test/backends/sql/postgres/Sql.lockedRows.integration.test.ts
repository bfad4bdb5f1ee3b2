/**
 * Rows of the lock table that a transaction keeps locked, and attempts for permits that lose their races.
 *
 * An operation that must not wait for a transaction runs while it is open, where waiting would hang.
 */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Exit, Fiber, Latch } from "effect"
import { Lock, LockBackend, type LockBackendError, Permits } from "effect-lock"
import type { SqlClient } from "effect/sql/SqlClient"
import type { Part } from "../../../../src/internal/common/contract/parts.ts"
import { failureOf, granted, type Operations, operationsWith, refused } from "../../../support/backends/operations.ts"
import { inTime, until } from "../../../support/until.ts"
import { describeDatabase } from "../describeDatabase.ts"
import {
  type Database,
  databases,
  type Grant,
  hours,
  intercepting,
  isChange,
  of,
  partsOn,
  readingFirst,
  setUp,
  withEditedSql
} from "../parts/parts.ts"

const budget = hours(1)
const operations = operationsWith({ ttl: hours(1), budget })

/** Takes a key, and returns the operations of its holder. */
const take = (locks: Operations, key: string, part?: Part) => {
  const { acquire, release, renew } = locks.with({ key, part })
  return Effect.map(
    acquire(key),
    ({ handle }) => ({ key, handle, renew: () => renew(key, handle), release: () => release(key, handle) })
  )
}

type Taken = Effect.Success<ReturnType<typeof take>>

/** Locks rows in a transaction. The result ends it. */
const lockRows = (sql: SqlClient, keys: ReadonlyArray<string>) =>
  Effect.gen(function*() {
    const [isLocked, mayEnd] = [yield* Latch.make(), yield* Latch.make()]
    const lock = Effect.forEach(
      keys,
      (key) => sql`SELECT 1 FROM effect_lock WHERE namespace = '' AND name = ${key} FOR UPDATE`
    )
    const fiber = yield* Effect.forkScoped(sql.withTransaction(Effect.all([lock, isLocked.open, mayEnd.await])))
    yield* isLocked.await
    return Effect.andThen(mayEnd.open, Fiber.join(fiber))
  })

/** Locks on two connections, whose statements have `limit` in place of the limit of their wait for a transaction. */
const onTwoConnections = (database: Database, limit: string) =>
  Effect.gen(function*() {
    const { open, root } = yield* setUp(database)
    const client = withEditedSql(yield* open, (text) => text.replace(/'\d+ms'/, `'${limit}'`))
    const { backend } = yield* partsOn(client, { connections: 2 })
    const waiting = database.name === "PostgreSQL"
      ? root`SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()`
      : root`SELECT 1 FROM information_schema.processlist
        WHERE db = database() AND id <> connection_id() AND info LIKE 'UPDATE%'`
    /** Starts a write, and goes on when it is the `count`th that waits in the database. */
    const waits = <A, E>(count: number, write: Effect.Effect<A, E>) =>
      Effect.tap(Effect.forkScoped(write), (fiber) =>
        until(
          "the write waits for its row",
          Effect.map(waiting, ({ length }) => {
            assert.isUndefined(fiber.pollUnsafe(), "the write has not waited")
            return length === count
          })
        ))
    return { backend, locks: operations(backend), root, waits }
  })

for (const database of databases()) {
  if (database.name === "PostgreSQL" || database.name === "MariaDB") {
    describeDatabase(`locked rows on ${database.name}`, database.isThere, () => {
      it.live.each([["renewal", "Renewed", "1h"], ["release", "Released", "1ms"]] as const)(
        "a %s keeps its queue position at its row, on the last connection too",
        ([name, outcome, limit]) =>
          Effect.gen(function*() {
            const { locks, root, waits } = yield* onTwoConnections(database, limit)
            const write = (taken: Taken) =>
              name === "release" ? taken.release() : Effect.map(taken.renew(), ({ _tag }): string => _tag)
            const all = [yield* take(locks, "a"), yield* take(locks, "b"), yield* take(locks, "permit", of(1, 2))]
            const end = yield* lockRows(root, all.map(({ key }) => key))
            const writes = yield* Effect.forEach(all, (taken, n) => waits(n + 1, write(taken)))
            yield* end
            assert.deepStrictEqual(yield* Fiber.joinAll(writes), all.map(() => outcome))
          })
      )

      it.live("other keys are locked while many releases wait for one row, and all take effect afterwards", () =>
        Effect.gen(function*() {
          const { backend, root, waits } = yield* onTwoConnections(database, "250ms")
          const provide = Effect.provideService(LockBackend, backend)
          const permit = Permits.make("sem", 5, { ttl: "10 hours", operationTimeout: "1 hour" }).takeScoped(1)
          const leases = yield* provide(Effect.replicateEffect(permit, 5))
          const end = yield* lockRows(root, ["sem"])
          const releases = yield* Effect.forEach(leases, (lease) => waits(1, lease.release))
          const useOther = (n: number) => Lock.guard(`other-${n}`, { wait: 0 })(Effect.succeed(n))
          const others = yield* Effect.exit(provide(Effect.forEach([1, 2, 3], useOther, { concurrency: 3 })))
          yield* end
          yield* Fiber.joinAll(releases)
          assert.deepStrictEqual(others, Exit.succeed([1, 2, 3]))
          assert.isEmpty(yield* provide(Lock.inspect("sem")))
        }))

      it.live.each([["a lock", undefined], ["permits", of(1, 5)]] as const)(
        "while a write waits for the row of %s, no other request for it takes the last connection",
        ([, part]) =>
          Effect.gen(function*() {
            const { locks, root, waits } = yield* onTwoConnections(database, "1ms")
            const first = yield* take(locks, "k", part)
            const brief = locks.with({ key: "k", part, budget: Duration.millis(300) })
            const [ownerId, { handle }] = part === undefined ? ["k", first] : ["second", yield* brief.acquire("second")]
            const end = yield* lockRows(root, ["k"])
            const release = yield* waits(1, first.release())
            const writes: ReadonlyArray<Effect.Effect<unknown, LockBackendError>> = [
              brief.renew(ownerId, handle),
              brief.release(ownerId, handle)
            ]
            for (const write of writes) {
              const { reason } = yield* failureOf(inTime("the write", write))
              assert.deepInclude(reason, { _tag: "Throttled", outcome: "none" })
            }
            assert.isEmpty(refused(yield* inTime("the attempt", brief.tryAcquire("third"))).holders)
            yield* end
            assert.strictEqual(yield* Fiber.join(release), "Released")
            assert.strictEqual(yield* brief.release(ownerId, handle), part === undefined ? "NotHeld" : "Released")
          })
      )

      it.live("while releases get through between transactions, a renewal waits at its row and does not starve", () =>
        Effect.gen(function*() {
          const { locks, root, waits } = yield* onTwoConnections(database, "1ms")
          const permits = locks.with({ key: "k", part: of(1, 5) })
          const [a, b, c] = yield* Effect.forEach(["a", "b", "c"], (ownerId) => permits.acquire(ownerId))
          // With this timeout, any write is overdue.
          const hasty = permits.with({ budget: Duration.nanos(1n) })
          const endFirst = yield* lockRows(root, ["k"])
          const first = yield* waits(1, hasty.release("a", a!.handle))
          yield* endFirst
          yield* Fiber.join(first)

          const endSecond = yield* lockRows(root, ["k"])
          const release = yield* waits(1, permits.release("b", b!.handle))
          // No write has got through within this renewal's timeout, so the transaction may be a long one.
          const { reason } = yield* failureOf(inTime("the renewal", hasty.renew("c", c!.handle)))
          assert.deepInclude(reason, { _tag: "Throttled", outcome: "none" })
          const renewal = yield* waits(2, permits.renew("c", c!.handle))
          yield* endSecond
          assert.deepStrictEqual(
            [yield* Fiber.join(release), (yield* Fiber.join(renewal))._tag],
            ["Released", "Renewed"]
          )
        }))

      it.live("while an overdue write waits for one row, a release does not wait for another on the last connection", () =>
        Effect.gen(function*() {
          const { locks, root, waits } = yield* onTwoConnections(database, "1ms")
          const [a, b, free] = [yield* take(locks, "a"), yield* take(locks, "b"), yield* take(locks, "free")]
          // With this timeout, any earlier write is overdue.
          const release = ({ handle, key }: Taken) =>
            locks.with({ key, budget: Duration.nanos(1n) }).release(key, handle)
          const end = yield* lockRows(root, ["a", "b"])
          const first = yield* waits(1, a.release())
          const { reason } = yield* failureOf(inTime("the release", release(b)))
          assert.deepInclude(reason, { _tag: "Throttled", outcome: "none" })
          assert.strictEqual(yield* release(free), "Released")
          yield* end
          assert.deepStrictEqual([yield* Fiber.join(first), yield* release(b)], ["Released", "Released"])
        }))

      it.live("a release on a silent connection does not keep another holder from renewing", () =>
        Effect.gen(function*() {
          const { open } = yield* setUp(database)
          const isSilent = yield* Latch.make()
          const client = intercepting(
            yield* open,
            (text, send) => text.includes("owner_id = CASE") ? Effect.andThen(isSilent.open, Effect.never) : send
          )
          const locks = operations((yield* partsOn(client, { connections: 2 })).backend)
          const first = yield* take(locks, "k", of(1, 5))
          const brief = locks.with({ key: "k", part: of(1, 5), budget: Duration.millis(300) })
          const { handle } = yield* brief.acquire("second")
          yield* Effect.forkScoped(first.release())
          yield* isSilent.await
          assert.strictEqual((yield* inTime("the renewal", brief.renew("second", handle)))._tag, "Renewed")
        }))
    })
  }

  if (database.name === "PostgreSQL") {
    describeDatabase("long transactions on PostgreSQL", database.isThere, () => {
      /** The renewal of `a` waits, and that of `b` has given the last connection up. */
      const afterTheLimit = Effect.gen(function*() {
        const { locks, root, waits } = yield* onTwoConnections(database, "1ms")
        const [a, b, c] = [yield* take(locks, "a"), yield* take(locks, "b"), yield* take(locks, "c")]
        const other = yield* take(locks, "other")
        const end = yield* lockRows(root, ["a", "b", "c"])
        const first = yield* waits(1, a.renew())
        const { reason } = yield* failureOf(inTime("the renewal", b.renew()))
        assert.deepInclude(reason, { _tag: "Throttled", outcome: "none" })
        return { c, end, first, locks, other, waits }
      })

      it.live.each(["taken", "renewed"])(
        "once another key is %s, no renewal waits for that transaction on the last connection",
        (use) =>
          Effect.gen(function*() {
            const { c, end, first, locks, other } = yield* afterTheLimit
            yield* use === "taken" ? Effect.asVoid(take(locks, "free")) : Effect.asVoid(other.renew())
            const { message } = yield* failureOf(inTime("the renewal", c.renew()))
            assert.include(message, "a long transaction has locked the row")
            yield* end
            assert.deepStrictEqual(
              [(yield* Fiber.join(first))._tag, (yield* c.renew())._tag],
              ["Renewed", "Renewed"]
            )
          })
      )

      it.live("if no other key is in use, renewals wait on the last connection without a limit", () =>
        Effect.gen(function*() {
          const { c, end, waits } = yield* afterTheLimit
          const last = yield* waits(2, c.renew())
          yield* end
          assert.strictEqual((yield* Fiber.join(last))._tag, "Renewed")
        }))

      it.live("a free permit whose row stays locked is held, and not throttled", () =>
        Effect.gen(function*() {
          const { locks, root } = yield* setUp(database)
          yield* locks.take("a", of(1, 2))
          const end = yield* lockRows(root, ["k"])
          const attempt = locks.tryAcquire("b", { part: of(1, 2), budget: Duration.seconds(1) })
          assert.strictEqual((yield* inTime("the attempt", attempt))._tag, "Held")
          yield* end
          assert.isTrue(yield* locks.gets("b", of(1, 2)))
        }))
    })
  }

  describeDatabase(`lost races on ${database.name}`, database.isThere, () => {
    /** Locks whose first `times` grants each come after that of a rival. */
    const overtakenOften = (times: number) =>
      Effect.gen(function*() {
        const { locks: rival, open } = yield* setUp(database)
        yield* rival.take("stays", of(1, 50))
        let races = 0
        const overtake = Effect.suspend(() =>
          Effect.flatMap(rival.take(`rival-${++races}`, of(1, 50)), (grant: Grant) => rival.releaseGrant(grant))
        )
        const locks = yield* partsOn(intercepting(
          readingFirst(yield* open),
          (text, send) => isChange(text) && races < times ? Effect.andThen(overtake, send) : send
        ))
        return { locks, races: () => races }
      })

    it.live("an attempt for a free permit goes on until it wins", () =>
      Effect.gen(function*() {
        const { locks, races } = yield* overtakenOften(25)
        granted(yield* locks.tryAcquire("a", { part: of(1, 50), budget }))
        assert.strictEqual(races(), 25)
      }))

    it.live("an attempt that never wins is throttled, and not told that the permits are held", () =>
      Effect.gen(function*() {
        const { locks } = yield* overtakenOften(Infinity)
        const { reason } = yield* failureOf(locks.tryAcquire("a", { part: of(1, 50), budget: Duration.millis(500) }))
        assert.deepInclude(reason, { _tag: "Throttled", outcome: "none" })
        assert.deepStrictEqual(yield* locks.holders, ["stays"])
      }))
  })
}
