/** A lock table in PostgreSQL that fills with dead rows, which takes minutes. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import { BeginTransaction } from "effect/sql/SqlClient"
import { operations } from "../../../support/backends/redisLocks.ts"
import { locksOn, on } from "../../../support/backends/sqlClients.ts"
import { postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { inTime } from "../../../support/until.ts"
import { describeDatabase } from "../describeDatabase.ts"

describeDatabase("a lock table in PostgreSQL", hasPostgres, () => {
  const database = postgresDatabase()

  it.live(
    "an old snapshot slows the table but calls answer in time, and VACUUM restores its speed",
    () =>
      Effect.gen(function*() {
        const open = yield* database
        const [root, reader] = yield* Effect.all([open, open])
        yield* on(root)(Sql.migrate())
        const locks = operations(yield* locksOn(yield* open))
        const pages = Effect.map(
          root.unsafe<Record<string, unknown>>(
            "EXPLAIN (ANALYZE, BUFFERS) SELECT * FROM effect_lock WHERE namespace = '' AND name = 'k'"
          ).unprepared,
          (rows) => Number(/Buffers: shared hit=(\d+)/.exec(JSON.stringify(rows))?.[1])
        )
        yield* locks.acquire("first")
        yield* locks.release("first")
        const before = yield* pages
        const worst = yield* reader.withTransaction(Effect.gen(function*() {
          yield* reader`SELECT * FROM effect_lock`
          for (let round = 0; round < 20_000; round++) {
            const { handle } = yield* inTime("a grant", locks.acquire("a"))
            yield* inTime("a release", locks.release("a", handle))
          }
          return yield* pages
        })).pipe(Effect.provideService(BeginTransaction, "BEGIN ISOLATION LEVEL REPEATABLE READ"))
        assert.isAbove(worst, 10 * before)
        yield* root.unsafe("VACUUM effect_lock").unprepared
        assert.isAtMost(yield* pages, 2 * before)
      })
  )
})
