/**
 * Holders that pause for longer than their leases last, and then write. No write of an older holder may commit after
 * one of a newer.
 *
 * A witness row has the largest fencing token that was committed, and counts smaller ones that came later. Without the
 * guard it has to find some, or the torture would prove nothing.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Option, Random, type Scope } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import type { SqlError } from "effect/sql/SqlError"
import { locksOn, on, type Open } from "../../support/backends/sqlClients.ts"
import { mysqlDatabase, mysqls, postgresDatabase, sqliteDatabase } from "../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../support/servers/PostgresServer.ts"
import { sized } from "../../support/size.ts"

const budget = Duration.seconds(10)

/** Most are in time; the others come up to two and a half times too late. */
const pause = (ttl: number) =>
  Effect.flatMap(
    Random.next,
    (chance) => Effect.flatMap(Random.next, (part) => Effect.sleep(chance < 0.4 ? part * 2.6 * ttl : part * 5))
  )

interface Counts {
  readonly commits: number
  readonly refused: number
  readonly violations: number
}

/** Runs until `isEnough`, and returns how many writes were committed, out of order, or refused. */
const torture = (
  database: Effect.Effect<Open, SqlError, Scope.Scope>,
  isGuarded: boolean,
  isEnough: (counts: Counts) => boolean
) =>
  Effect.gen(function*() {
    const open = yield* database
    const root = yield* open
    yield* on(root)(Sql.migrate())
    yield* root`CREATE TABLE witness (largest BIGINT NOT NULL, violations BIGINT NOT NULL)`
    yield* root`INSERT INTO witness VALUES (0, 0)`
    const violations = Effect.map(
      root<{ violations: unknown }>`SELECT violations FROM witness`,
      ([row]) => Number(row?.violations)
    )
    const isSqlite = root.onDialectOrElse({ sqlite: () => true, orElse: () => false })
    const counts = { refused: 0, violations: 0, commits: 0 }

    const worker = Effect.gen(function*() {
      const locks = yield* locksOn(yield* open)
      const user = yield* open
      while (!isEnough(counts)) {
        // Short ones for many of them, long ones for a machine that is slow.
        const ttl = yield* Random.nextIntBetween(50, 400)
        const request = { key: "k", ownerId: globalThis.crypto.randomUUID(), budget }
        const taking = locks.tryAcquire({ ...request, ttl: Duration.millis(ttl), metadata: {}, willWait: false })
        const reply = yield* Effect.option(taking)
        if (Option.isNone(reply) || reply.value._tag === "Held") {
          yield* Effect.sleep("3 millis")
          continue
        }
        const { fencingToken, handle } = reply.value
        const token = String(Option.getOrThrow(fencingToken))
        // Left to right on MySQL, at once elsewhere.
        const write = user.unsafe(
          `UPDATE witness SET violations = violations + CASE WHEN largest > ${token} THEN 1 ELSE 0 END,
            largest = CASE WHEN largest > ${token} THEN largest ELSE ${token} END`
        )
        yield* pause(ttl)
        // Where a transaction that is open keeps all others from writing, it is short.
        const work = isSqlite ? write : Effect.andThen(pause(ttl), write)
        const exit = yield* Effect.exit(
          isGuarded
            ? on(user)(Sql.fenced({ key: "k", ownerId: request.ownerId, fencingToken })(work))
            : user.withTransaction(work)
        )
        if (Exit.isSuccess(exit)) counts.commits++
        else if (Option.exists(Exit.findErrorOption(exit), ({ _tag }) => _tag === "LockLost")) counts.refused++
        yield* Effect.ignore(locks.release({ ...request, handle: Option.some(handle), unanswered: false }))
        counts.violations = yield* violations
      }
    })
    yield* Effect.all(Array.from({ length: 5 }, () => Effect.scoped(worker)), { concurrency: "unbounded" })
    return counts
  })

const lateOnes = sized({ whole: 300, sample: 4 })

const holdsOn = (database: Effect.Effect<Open, SqlError, Scope.Scope>) => {
  it.live("no late guarded transaction commits", () =>
    Effect.gen(function*() {
      const { violations } = yield* torture(
        database,
        true,
        ({ commits, refused }) => commits > 0 && refused >= lateOnes
      )
      assert.strictEqual(violations, 0)
    }))

  it.live("control: without the guard, a late transaction commits", () =>
    torture(database, false, ({ violations }) => violations > 0))
}

describe("paused holders on SQLite", () => holdsOn(sqliteDatabase))
for (const each of mysqls) {
  describe.skipIf(!each.isThere)(`paused holders on ${each.name}`, () => holdsOn(mysqlDatabase(each)))
}
describe.skipIf(!hasPostgres)("paused holders on PostgreSQL", () => holdsOn(postgresDatabase()))
