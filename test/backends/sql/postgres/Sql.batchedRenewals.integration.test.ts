/** Renewals of several keys that share one statement on PostgreSQL: each has its own ttl and its own outcome. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber } from "effect"
import { malformedRow } from "../../../../src/backends/sql/table/row.ts"
import { postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { until } from "../../../support/until.ts"
import { hours, instant, intercepting, partsOn, type Sent, setUp, withClockAhead } from "../parts/parts.ts"

const postgres = { database: postgresDatabase() }
const all = { concurrency: "unbounded" } as const

/** Locks whose statements go through `instead`, and are counted. */
const countedLocks = (instead: (text: string, send: Sent) => Sent = (_, send) => send) =>
  Effect.gen(function*() {
    const { open, root } = yield* setUp(postgres)
    const sent: Array<string> = []
    const locks = yield* partsOn(intercepting(root, (text, send) => Effect.suspend(() => {
      sent.push(text)
      return instead(text, send)
    })))
    const take = (key: string, ttl = hours(1), ownerId = `holder of ${key}`) =>
      Effect.map(locks.acquire(ownerId, { key, ttl, willWait: false }), ({ handle }) => ({ key, ownerId, handle }))
    const renew = ({ handle, key, ownerId }: Effect.Success<ReturnType<typeof take>>, ttl = hours(1)) =>
      locks.renewalOutcome(ownerId, handle, { key, ttl })
    return { locks, open, renew, root, sent, take }
  })

describe.skipIf(!hasPostgres)("renewals of several keys in PostgreSQL", { concurrent: true }, () => {
  it.live("the renewals share one statement, keep their ttls, and shorten no lease", () =>
    Effect.gen(function*() {
      const { renew, root, sent, take } = yield* countedLocks()
      const keys = ["short", "long", "was long", "\"'\\ü😀,]", ...Array.from({ length: 124 }, (_, n) => `k${n}`)]
      const grants = yield* Effect.forEach(keys, (key) => take(key, hours(key === "was long" ? 5 : 1)))
      sent.length = 0
      const replies = yield* Effect.forEach(grants, (grant) => renew(grant, hours(grant.key === "long" ? 5 : 1)), all)
      assert.deepStrictEqual([replies, sent.length], [keys.map(() => "Renewed"), 1])
      const later = yield* partsOn(withClockAhead(root))
      const stillHeld = yield* Effect.filter(
        keys.slice(0, 4),
        (key) => Effect.map(later.inspect({ key }), ({ length }) => length > 0)
      )
      assert.deepStrictEqual(stillHeld, ["long", "was long"])
    }))

  it.live("a renewal fails only if its lock has expired, is draining, was released or taken, or has another grant", () =>
    Effect.gen(function*() {
      const { locks, renew, root, take } = yield* countedLocks()
      const [held, drains, broken, taken, again, pruned] = yield* Effect.forEach(
        ["held", "drains", "broken", "taken", "again", "pruned"] as const,
        (key) => take(key)
      )
      const expired = yield* take("expired", instant)
      yield* Effect.sleep(Duration.times(instant, 2))
      yield* locks.with({ key: "drains" }).breakLock(drains!.ownerId, false)
      for (const { key, ownerId } of [broken!, taken!, again!]) yield* locks.with({ key }).breakLock(ownerId, true)
      yield* take("taken", hours(1), "other")
      yield* take("again")
      yield* root`DELETE FROM effect_lock WHERE name = 'pruned'`
      const replies = yield* Effect.forEach(
        [drains!, broken!, held!, taken!, again!, pruned!, expired],
        (grant) => renew(grant),
        all
      )
      assert.deepStrictEqual(replies, ["Gone", "Gone", "Renewed", "Taken", "Gone", "Gone", "Gone"])
    }))

  it.live.each([["metadata = '{}'", "Renewed"], ["draining = true", "Gone"]])(
    "the others don't wait for a row that a transaction changes to %s, and that row's renewal sees the change",
    ([change, outcome]) =>
      Effect.gen(function*() {
        const { open, renew, root, take } = yield* countedLocks()
        const grants = yield* Effect.forEach(["a", "busy", "b"], (key) => take(key))
        const user = yield* open
        const waiting =
          root`SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()`
        const outside = Effect.runForkWith(yield* Effect.context<never>())
        const busy = yield* user.withTransaction(Effect.gen(function*() {
          yield* user.unsafe(`UPDATE effect_lock SET ${change} WHERE name = 'busy'`)
          const [a, busy, b] = grants.map((grant) => outside(renew(grant)))
          assert.deepStrictEqual(yield* Fiber.joinAll([a!, b!]), ["Renewed", "Renewed"])
          yield* until("it waits for the row", Effect.map(waiting, ({ length }) => length === 1))
          return busy!
        }))
        assert.strictEqual(yield* Fiber.join(busy), outcome)
      })
  )

  it.live("all renewals fail if the statement gets no answer, and its late arrival revives no released lock", () =>
    Effect.gen(function*() {
      const late: Array<Sent> = []
      const { locks, renew, take } = yield* countedLocks((text, send) =>
        text.startsWith("WITH wanted") && late.push(send) > 0 ? Effect.fail(malformedRow) : send
      )
      const grants = yield* Effect.forEach(["a", "b"], (key) => take(key))
      assert.deepStrictEqual(yield* Effect.forEach(grants, (grant) => Effect.isFailure(renew(grant)), all), [
        true,
        true
      ])
      yield* locks.release(grants[0]!.ownerId, grants[0]!.handle, { key: "a" })
      yield* late[0]!
      assert.deepStrictEqual(yield* locks.inspect({ key: "a" }), [])
    }))
})
