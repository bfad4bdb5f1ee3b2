/**
 * Permits and readers in a lock table, under contention.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import type * as Sql from "effect-lock/layers/Sql"
import { reader } from "../../../../src/internal/common/contract/parts.ts"
import { onEveryConnection } from "../../../support/backends/sqlClients.ts"
import { sized } from "../../../support/size.ts"
import { inTime, until } from "../../../support/until.ts"
import { type Database, databases, intercepting, partsOn, setUp } from "./parts.ts"

const all = { concurrency: "unbounded" } as const
const times = (length: number) => Array.from({ length }, (_, index) => index)

const crowd = (database: Database, options?: Sql.Options, session?: string) => {
  /** Layers on separate clients, and the number of statements that they have sent. */
  const processes = (count: number) =>
    Effect.gen(function*() {
      const { open } = yield* setUp(database)
      const counts = { statements: 0 }
      const locks = yield* Effect.forEach(times(count), () =>
        Effect.gen(function*() {
          const client = yield* open
          if (session !== undefined) yield* onEveryConnection(client, session)
          const counted = intercepting(
            client,
            (_, send) => Effect.andThen(Effect.sync(() => counts.statements++), send)
          )
          return yield* partsOn(counted, options)
        }))
      return { counts, locks }
    })

  it.live("callers of many processes on a limit of 5 are all served, without an outage", () =>
    Effect.gen(function*() {
      const { locks } = yield* processes(sized({ whole: 8, sample: 3 }))
      // The first failed request fails its caller. Each permit goes back to the database.
      const permits = Permits.make("k", 5, { outageBudget: 0, handOver: false, ttl: "2 minutes" })
      let held = 0
      const work = Effect.gen(function*() {
        assert.isAtMost(++held, 5)
        yield* Effect.sleep("2 millis")
        held--
      })
      const caller = Effect.repeat(permits.withPermit(work), { times: sized({ whole: 10, sample: 0 }) })
      yield* Effect.forEach(
        locks,
        ({ backend }) => Effect.provideService(Effect.forEach(times(10), () => caller, all), LockBackend, backend),
        all
      )
      assert.deepStrictEqual(yield* locks[0]!.holders, [])
    }))

  it.live("readers that renew and release at the same time don't undo each other's writes, and share statements", () =>
    Effect.gen(function*() {
      const { counts, locks } = yield* processes(sized({ whole: 8, sample: 3 }))
      const readers = times(sized({ whole: 100, sample: 30 }))
      const on = (index: number) => locks[index % locks.length]!
      // Attempts of one process don't undo each other.
      const grants = yield* Effect.forEach(readers, (index) => on(0).take(`r${index}`, reader), all)
      yield* Effect.forEach(locks, ({ holders }) => holders)
      counts.statements = 0
      assert.notInclude(yield* Effect.forEach(grants, (grant, index) => on(index).tryRenew(grant), all), false)
      assert.notInclude(yield* Effect.forEach(grants, (grant, index) => on(index).releaseGrant(grant), all), "NotHeld")
      if (session === undefined) assert.isBelow(counts.statements, readers.length)
      yield* on(0).take("writer")
    }))

  it.live("a writer and a caller for all permits are served although readers always overlap", () =>
    Effect.gen(function*() {
      const { locks: [first, second] } = yield* processes(2)
      let reads = 0
      // Each leaves when the next has come, or when none can come.
      const read = Effect.suspend(() => {
        const own = ++reads
        return Effect.repeat(Effect.sleep("5 millis"), { until: () => reads > own, times: 40 })
      })
      const reading = Effect.forever(Lock.guardRead("k", { handOver: false })(read))
      yield* Effect.forkScoped(
        Effect.provideService(Effect.all([reading, reading, reading], all), LockBackend, first!.backend)
      )
      for (const alone of [Lock.guard("k"), Permits.make("k", 3).withPermits(3)]) {
        const before = reads
        yield* until("readers come", () => reads > before + 2)
        const holders = yield* inTime("the caller gets the lock", alone(second!.holders)).pipe(
          Effect.provideService(LockBackend, second!.backend)
        )
        assert.lengthOf(holders, 1)
      }
    }))
}

for (const database of sized({ whole: databases(), sample: databases().slice(0, 1) })) {
  describe.skipIf(!database.isThere)(`parts in ${database.name}`, () => crowd(database))
  if (database.name !== "PostgreSQL") continue
  describe.skipIf(!database.isThere)("parts in PostgreSQL with LISTEN", () => crowd(database, { wakeUp: "listen" }))
  describe.skipIf(!database.isThere)(
    "parts in PostgreSQL whose sessions are SERIALIZABLE",
    () => crowd(database, {}, "SET default_transaction_isolation = serializable")
  )
}
