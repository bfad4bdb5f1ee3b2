/**
 * Requests for parts of one lock that arrive together share statements, and each keeps its own outcome.
 */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Duration, Effect, Fiber, Logger, Option } from "effect"
import { malformedRow } from "../../../../src/backends/sql/table/row.ts"
import { type Part, reader } from "../../../../src/internal/common/contract/parts.ts"
import { tokenOf } from "../../../support/backends/operations.ts"
import { immediately } from "../../../support/immediately.ts"
import { sized } from "../../../support/size.ts"
import {
  budget,
  type Database,
  databases,
  hours,
  intercepting,
  isChange,
  of,
  overtaken,
  partsOn,
  readingFirst,
  type Sent,
  setUp,
  withClockAhead
} from "./parts.ts"

const all = { concurrency: "unbounded" } as const
const names = (length: number, prefix = "r") => Array.from({ length }, (_, index) => `${prefix}${index}`)

/** Locks whose table is located. Until then each request looks for it, so they may change their order. */
const located = (database: Database) => Effect.tap(setUp(database), ({ locks }) => locks.holders)

/** Locks whose table is located and whose row exists, and a count of the statements of an effect. */
const counted = (database: Database) =>
  Effect.gen(function*() {
    const { root } = yield* setUp(database)
    let sent = 0
    const locks = yield* partsOn(intercepting(root, (_, send) => Effect.andThen(Effect.sync(() => sent++), send)))
    yield* locks.releaseGrant(yield* locks.take("first", reader))
    const count = <A, E>(self: Effect.Effect<A, E>) =>
      Effect.suspend(() => {
        sent = 0
        return Effect.map(self, (result) => [result, sent] as const)
      })
    return { count, locks, root }
  })

const costs = (database: Database) => {
  const toGrant = database.name === "PostgreSQL" ? 1 : 2

  it.live("a request alone costs one statement, and a grant two except on PostgreSQL", () =>
    Effect.gen(function*() {
      const { count, locks } = yield* counted(database)
      const [grant, statements] = yield* count(locks.take("a", of(2, 2)))
      assert.strictEqual(statements, toGrant)
      assert.deepStrictEqual(yield* count(locks.gets("b", reader)), [false, 1])
      assert.deepStrictEqual(yield* count(locks.tryRenew(grant)), [true, 1])
      assert.deepStrictEqual(yield* count(locks.releaseGrant(grant)), ["Released", 1])
      assert.deepStrictEqual(yield* count(locks.releaseGrant(grant)), ["NotHeld", 1])
    }))

  it.live("128 requests cost as much as one; on SQLite a statement changes 8 entries", () =>
    Effect.gen(function*() {
      const { count, locks } = yield* counted(database)
      for (const size of [5, 128]) {
        const changes = database.name === "SQLite" ? Math.ceil(size / 8) : 1
        const [grants, taking] = yield* count(Effect.forEach(names(size), (id) => locks.take(id, of(1, size)), all))
        assert.deepStrictEqual([taking, yield* locks.holders], [toGrant, names(size)])
        assert.strictEqual(new Set(grants.map(tokenOf)).size, size)
        const each = <const A>(outcome: A) => grants.map(() => outcome)
        const late = Effect.forEach(names(size, "late"), (id) => locks.gets(id, reader), all)
        assert.deepStrictEqual(yield* count(late), [each(false), 1])
        assert.deepStrictEqual(yield* count(Effect.forEach(grants, (g) => locks.tryRenew(g), all)), [
          each(true),
          changes
        ])
        assert.deepStrictEqual(yield* count(Effect.forEach(grants, locks.releaseGrant, all)), [
          each("Released"),
          changes
        ])
        const whole = yield* locks.take("whole")
        assert.isTrue(tokenOf(whole) >= tokenOf(grants.at(-1)!) + 64n)
        yield* locks.releaseGrant(whole)
      }
    }))
}

const attempts = (database: Database) => {
  it.live("attempts keep their weights, ttls and metadata, and no lighter one passes one that does not fit", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* located(database)
      const requested = [["a", 1, 1], ["b", 2, 5], ["heavy", 3, 5], ["light", 1, 5]] as const
      const replies = yield* Effect.forEach(
        requested,
        ([id, permits, ttl]) =>
          locks.tryAcquire(id, { part: of(permits, 5), ttl: hours(ttl), metadata: { id }, budget, follows: true }),
        all
      )
      assert.deepStrictEqual(replies.map(({ _tag }) => _tag), ["Acquired", "Acquired", "Held", "Held"])
      assert.deepStrictEqual(
        (yield* locks.backend.inspect({ key: "k", budget })).map((
          { metadata, part }
        ) => [metadata["id"], part?.permits]),
        [["a", 1], ["b", 2]]
      )
      assert.deepStrictEqual(yield* (yield* partsOn(withClockAhead(root))).holders, ["b"])
    }))

  it.live("a caller that follows no other passes one that does not fit", () =>
    Effect.gen(function*() {
      const { locks } = yield* located(database)
      const got = yield* Effect.forEach([3, 3, 1], (permits, n) => locks.gets(`a${n}`, of(permits, 5)), all)
      assert.deepStrictEqual(got, [true, false, true])
    }))

  it.live("a lower limit applies to the attempts after it, and a lock has at most 500 holders", () =>
    Effect.gen(function*() {
      const { locks } = yield* located(database)
      const gets = (parts: ReadonlyArray<Part>) => Effect.forEach(parts, (part, n) => locks.gets(`r${n}`, part), all)
      assert.deepStrictEqual(yield* gets([of(1, 2), reader, reader]), [true, true, false])
      yield* locks.release("r0", undefined, { part: reader })
      assert.lengthOf(
        (yield* Effect.provide(gets(names(510).map(() => reader)), Logger.layer([]))).filter(Boolean),
        500
      )
    }))

  it.live("a waiter goes before callers that do not wait and can't pass its reservation", () =>
    Effect.gen(function*() {
      const { locks } = yield* setUp(database)
      const holder = yield* locks.take("holder", of(1, 2))
      yield* locks.waits("waiter", of(2, 2))
      yield* locks.releaseGrant(holder)
      const both = Effect.all([locks.gets("quick", of(1, 2)), locks.gets("waiter", of(2, 2))], all)
      assert.deepStrictEqual(yield* both, [false, true])
    }))

  it.live("an attempt that is repeated, or was released before or during the batch, changes nothing for the others", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const again = yield* locks.take("again", reader)
      yield* locks.release("dead", undefined, { part: reader, unanswered: true })
      const repeated = [locks.attempt("a", reader), locks.attempt("dead", reader), locks.attempt("again", reader)]
      const replies = yield* Effect.all([...repeated, locks.attempt("a", reader)], all)
      const [first, ...others] = replies.map((reply) => reply._tag === "Acquired" && reply.handle)
      assert.deepStrictEqual(others, [false, again.handle, first])
      const late = yield* partsOn(overtaken(root, locks.release("dies", undefined, { part: reader, unanswered: true })))
      yield* late.holders
      const gets = yield* Effect.forEach(["b", "dies", "c"], (id) => late.gets(id, reader), all)
      assert.deepStrictEqual([gets, yield* locks.holders], [[true, false, true], ["again", "a", "b", "c"]])
    }))

  it.live("a write without an answer fails all its members, and takes nothing after their releases", () =>
    Effect.gen(function*() {
      const { count, locks, root } = yield* counted(database)
      for (const arrives of ["before", "after"]) {
        const writes: Array<Sent> = []
        const cut = yield* partsOn(
          intercepting(
            readingFirst(root),
            (text, send) => isChange(text) && writes.push(send) > 0 ? Effect.fail(malformedRow) : send
          )
        )
        yield* cut.holders
        const ids = names(3, arrives)
        const outcomes = yield* Effect.forEach(ids, (id) => Effect.isFailure(cut.attempt(id, reader)), all)
        assert.deepStrictEqual([outcomes, writes.length], [[true, true, true], 1])
        if (arrives === "before") yield* writes[0]!
        // The tombstone of any member stops the write.
        const leaving = arrives === "before" ? ids : ids.slice(1)
        const release = (id: string) => locks.release(id, undefined, { part: reader, unanswered: true, budget })
        const [, statements] = yield* count(Effect.forEach(leaving, release, all))
        assert.strictEqual(statements, arrives === "before" ? 2 : 4)
        yield* writes[0]!
        assert.deepStrictEqual(yield* locks.holders, [])
        assert.notInclude(yield* Effect.forEach(leaving, (id) => locks.gets(id, reader)), true)
      }
    }))

  it.live("the first attempt is interrupted during the write, and the others get their parts", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const [begun, goesOn] = [yield* Deferred.make<void>(), yield* Deferred.make<void>()]
      const slow = yield* partsOn(
        overtaken(root, Effect.andThen(Deferred.succeed(begun, undefined), Deferred.await(goesOn)))
      )
      yield* slow.holders
      const [first, ...others] = yield* Effect.forEach(names(3), (id) => Effect.forkChild(slow.gets(id, reader)))
      yield* Deferred.await(begun)
      yield* Fiber.interrupt(first!)
      yield* locks.release("r0", undefined, { part: reader, unanswered: true })
      yield* Deferred.succeed(goesOn, undefined)
      assert.deepStrictEqual([yield* Fiber.joinAll(others), yield* locks.holders], [[true, true], ["r1", "r2"]])
    }))
}

const changes = (database: Database) => {
  it.live("renewals keep their ttls, and fail only for parts that are broken, draining, expired or of another grant", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const ids = ["long", "broken", "drained", "over", "stale", "short"]
      const grants = yield* Effect.forEach(ids, (id) => locks.take(id, reader, hours(id === "over" ? 1 : 3)))
      yield* Effect.all([locks.breakLock("broken", true), locks.breakLock("drained", false)])
      const later = yield* partsOn(withClockAhead(root))
      yield* later.holders
      const kept = yield* Effect.forEach(
        grants,
        (grant) =>
          later.tryRenew(
            grant.ownerId === "stale" ? { ...grant, handle: "1" } : grant,
            hours(grant.ownerId === "long" ? 10 : 2)
          ),
        all
      )
      assert.deepStrictEqual(kept, [true, false, false, false, false, true])
      const left = (yield* locks.backend.inspect({ key: "k", budget })).map(({ remaining }) =>
        Math.round(Duration.toHours(Option.getOrThrow(remaining)))
      )
      assert.deepStrictEqual(left, [12, 3, 1, 3, 4])
    }))

  it.live("many renewals learn from one read that their lock was taken", () =>
    Effect.gen(function*() {
      const { count, locks, root } = yield* counted(database)
      const grants = yield* Effect.forEach(names(8), (id) => locks.take(id, reader), all)
      yield* (yield* partsOn(withClockAhead(root))).take("whole")
      const renewed = Effect.forEach(
        grants,
        ({ handle, ownerId }) => locks.renew(ownerId, handle, { part: reader, budget }),
        all
      )
      assert.deepStrictEqual(yield* count(renewed), [grants.map(() => ({ _tag: "Lost", reason: "Taken" } as const)), 2])
    }))

  it.live("a replica that is behind, or whose clock is ahead, ends no part and keeps none", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      let old: unknown
      const behind = yield* partsOn(
        intercepting(root, (text, send) =>
          !text.includes(" AS dead")
            ? send
            : old === undefined
            ? Effect.map(send, (rows) => old = rows)
            : Effect.succeed(old))
      )
      const early = yield* locks.take("early", reader, hours(5))
      yield* behind.holders
      yield* locks.releaseGrant(early)
      for (const misled of [behind, yield* partsOn(withClockAhead(root, "reads"))]) {
        yield* misled.holders
        const grants = yield* Effect.forEach(["gone", "a", "b"], (id) => locks.take(id, reader))
        yield* locks.releaseGrant(grants[0]!)
        assert.deepStrictEqual(yield* Effect.forEach(grants, (grant) => misled.tryRenew(grant), all), [
          false,
          true,
          true
        ])
        yield* Effect.forEach(grants, misled.releaseGrant, all)
        assert.deepStrictEqual(yield* locks.holders, [])
      }
    }))

  it.live("each release frees only its own grant and reports whether it had one, and the last frees the lock", () =>
    Effect.gen(function*() {
      const { locks } = yield* setUp(database)
      const [a, stays] = yield* Effect.forEach(["a", "stays", "b"], (id) => locks.take(id, reader))
      const byName = (id: string) => locks.release(id, undefined, { part: reader, budget })
      const leaving = [
        byName("waited"),
        locks.releaseGrant(a!),
        locks.releaseGrant({ ...stays!, handle: "1" }),
        byName("b")
      ]
      assert.deepStrictEqual(yield* Effect.all(leaving, all), ["NotHeld", "Released", "NotHeld", "Released"])
      assert.deepStrictEqual(yield* locks.holders, ["stays"])
      assert.deepStrictEqual(yield* Effect.all([byName("waited"), byName("stays")], all), ["NotHeld", "Released"])
      assert.isUndefined(yield* locks.holder)
    }))
}

const [sqlite] = databases()

it.live("a caller inside a transaction of the only connection fails alone", () =>
  Effect.gen(function*() {
    const { locks, root } = yield* setUp(sqlite!)
    const held = yield* locks.take("held", reader)
    const verbs: ReadonlyArray<Sent> = [locks.attempt("inside", reader), locks.tryRenew(held), locks.releaseGrant(held)]
    for (const verb of verbs) {
      // Its own context has no transaction, so it is in the same round and then waits for the connection.
      const outside = Effect.runForkWith(yield* Effect.context<never>())
      const [failure, other] = yield* root.withTransaction(Effect.gen(function*() {
        const inside = yield* Effect.forkChild(Effect.flip(verb), immediately)
        const other = outside(verb === verbs[0] ? locks.attempt("outside", reader) : verb)
        return [yield* Fiber.join(inside), other] as const
      }))
      assert.match(String(failure), /has one connection/)
      yield* Fiber.join(other)
    }
  }))

const everyDatabase = databases()
const withEveryTest = sized({ whole: everyDatabase, sample: everyDatabase.slice(0, 1) })

for (const database of everyDatabase) {
  describe.skipIf(!database.isThere)(`batched requests in ${database.name}`, { concurrent: true }, () => {
    costs(database)
    if (!withEveryTest.includes(database)) return
    attempts(database)
    changes(database)
  })
}
