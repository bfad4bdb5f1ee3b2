/**
 * Which handler runs if a guarded transaction can't roll back: the transaction's rows of `Lock.handlers.test.ts`.
 */
import type { PgClient } from "@effect/sql-pg"
import { assert, it } from "@effect/vitest"
import { Effect, type Scope } from "effect"
import { Fence, Job, Leader, type Lease, Lock, LockBackend, withLock } from "effect-lock"
import * as SqlFence from "effect-lock/fences/Sql"
import * as Sql from "effect-lock/layers/Sql"
import { Doubles } from "effect-lock/testing"
import { SqlClient } from "effect/sql/SqlClient"
import type { SqlError } from "effect/sql/SqlError"
import { execFileSync } from "node:child_process"
import { locksOn, on, type Open } from "../../../support/backends/sqlClients.ts"
import { mysqlDatabase, mysqls, postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { defectLog, handlerOf } from "../../../support/handlers.ts"
import { immediately } from "../../../support/immediately.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { inTime, until } from "../../../support/until.ts"
import { describeDatabase } from "../describeDatabase.ts"

type Database = Effect.Effect<Open, SqlError, Scope.Scope>
type Program = Effect.Effect<unknown, unknown, LockBackend | SqlClient | Fence.Register>

const terminateBackend = `
  const [port, database, pid] = process.argv.slice(1)
  const client = new (require("pg").Client)({ host: "127.0.0.1", port, database, user: "postgres" })
  const isThere = async () => (await client.query("SELECT 1 FROM pg_stat_activity WHERE pid = $1", [pid])).rowCount > 0
  client.connect().then(async () => {
    do await client.query("SELECT pg_terminate_backend($1)", [pid]); while (await isThere())
    await client.end()
  })`

/**
 * Makes the server end the session of the current transaction. This process is blocked meanwhile on PostgreSQL, like a
 * paused holder, because that driver sends no ROLLBACK once it has noticed the end.
 */
const endSession = (sql: SqlClient, admin: SqlClient) =>
  sql.onDialectOrElse({
    pg: () =>
      Effect.map(sql<{ id: number }>`SELECT pg_backend_pid() AS id`, ([row]) => {
        const { database, port } = (sql as unknown as PgClient.PgClient).config
        execFileSync(process.execPath, ["-e", terminateBackend, String(port), database!, String(row!.id)])
      }),
    orElse: Effect.fnUntraced(function*() {
      const [row] = yield* sql<{ id: number }>`SELECT CONNECTION_ID() AS id`
      yield* admin.unsafe(`KILL ${row!.id}`).unprepared
      const session = admin`SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ${row!.id}`
      yield* until("the session has ended", session, (rows) => rows.length === 0)
    })
  })

const setUp = Effect.fnUntraced(function*(database: Database) {
  const open = yield* database
  const [sql, admin] = [yield* open, yield* open]
  yield* on(admin)(Effect.andThen(Sql.migrate(), SqlFence.migrate()))
  yield* admin`CREATE TABLE ledger (n int)`
  const locks = yield* locksOn(yield* open)
  const log = defectLog()
  const provide = (program: Program) =>
    program.pipe(Effect.provide(SqlFence.layer()), Effect.provideService(LockBackend, locks), on(sql), log.provide)
  return {
    sql,
    write: sql`INSERT INTO ledger VALUES (1)`,
    endSession: endSession(sql, admin),
    /** Loses the lock from another fiber, so that the interruption comes before the driver reads its socket. */
    lose: Effect.andThen(Effect.forkDetach(Doubles.loseNow("k"), immediately), Effect.never),
    observe: Effect.fnUntraced(function*(program: Program) {
      const handler = yield* inTime("the call ends", handlerOf(provide(program)))
      return { handler, logged: log.lines.length, rows: (yield* admin`SELECT n FROM ledger`).length }
    })
  }
})

type Transact = (lease: Lease, work: Program) => Program

const plain: Transact = (_, work) => Effect.flatMap(SqlClient, (sql) => sql.withTransaction(work))
const fenced: Transact = (lease, work) => Sql.fenced(lease)(work)
const claimed: Transact = (lease, work) => Effect.flatMap(Fence.claim(lease), (fence) => fence.guard(work))

const guards: Record<string, (use: (lease: Lease) => Program) => Program> = {
  "Lock.scoped": (use) => Lock.scoped(Effect.flatMap(withLock("k"), use)),
  "lease.guard": (use) => Effect.scoped(Effect.flatMap(withLock("k"), (lease) => lease.guard(use(lease)))),
  "two nested guards": (use) => Lock.scoped(Effect.flatMap(withLock("k"), (lease) => Lock.guard(use(lease), "inner"))),
  "Job.guard": (use) => Job.guard(Effect.flatMap(Job.assertGuarded("k"), use), "k", { atMostFor: "1 hour" })
}

const unguarded = (use: (lease: Lease) => Program) => Effect.scoped(Effect.flatMap(withLock("k"), use))

const onEveryDatabase = (database: Database) => {
  for (const [name, transact] of Object.entries({ withTransaction: plain, fenced, "the SQL fence": claimed })) {
    it.live.each(Object.keys(guards))(
      `${name} in %s fails with LockLost after its session has ended`,
      (guard) =>
        Effect.gen(function*() {
          const { endSession, lose, observe, write } = yield* setUp(database)
          const seen = yield* observe(guards[guard]!((lease) => transact(lease, Effect.all([write, endSession, lose]))))
          assert.deepStrictEqual(seen, { handler: "LockLost", logged: 1, rows: 0 })
        })
    )
  }

  for (const [name, transact] of Object.entries({ fenced, "the SQL fence": claimed })) {
    it.live.each(["SqlError", "declined", "defect"] as const)(
      `${name} keeps the work's own %s after its session has ended`,
      (handler) =>
        Effect.gen(function*() {
          const { endSession, observe, write } = yield* setUp(database)
          const last = { SqlError: write, declined: Effect.fail("declined"), defect: Effect.die("bug") }[handler]
          const seen = yield* observe(unguarded((lease) => transact(lease, Effect.all([write, endSession, last]))))
          assert.include(seen, { handler, rows: 0 })
          // After a failed statement, the driver may already know that there is nothing to roll back.
          if (handler !== "SqlError") assert.strictEqual(seen.logged, handler === "defect" ? 0 : 1)
        })
    )

    it.live(`${name} dies if it can't roll back to its savepoint`, () =>
      Effect.gen(function*() {
        const { observe, sql } = yield* setUp(database)
        // Ending the transaction removes the savepoint, as a deadlock does on MySQL.
        const work = Effect.andThen(sql.unsafe("ROLLBACK").unprepared, Effect.fail("declined"))
        const seen = yield* observe(unguarded((lease) => sql.withTransaction(Effect.ignore(transact(lease, work)))))
        assert.deepStrictEqual(seen, { handler: "defect", logged: 0, rows: 0 })
      }))
  }

  it.live("fenced without a guard fails with LockLost if its lease and its session have ended", () =>
    Effect.gen(function*() {
      const { endSession, observe, write } = yield* setUp(database)
      const work = Effect.all([write, endSession, Doubles.loseNow("k"), write])
      const seen = yield* observe(unguarded((lease) => fenced(lease, work)))
      assert.include(seen, { handler: "LockLost", rows: 0 })
    }))

  it.live("fenced fails with SqlError if its COMMIT finds the session ended", () =>
    Effect.gen(function*() {
      const { endSession, observe, write } = yield* setUp(database)
      const seen = yield* observe(unguarded((lease) => fenced(lease, Effect.all([write, endSession]))))
      assert.include(seen, { handler: "SqlError", rows: 0 })
    }))

  it.live("a guard inside a transaction dies if a loss is followed by a failed rollback to a savepoint", () =>
    Effect.gen(function*() {
      const { lose, observe, sql, write } = yield* setUp(database)
      const work = sql.withTransaction(
        Effect.all([write, sql.unsafe("RELEASE SAVEPOINT effect_sql_1").unprepared, lose])
      )
      const seen = yield* observe(sql.withTransaction(Effect.ignore(Lock.detached(Lock.guard(work, "k")))))
      assert.deepStrictEqual(seen, { handler: "defect", logged: 0, rows: 0 })
    }))
}

/** MySQL refuses a plain ROLLBACK in an XA transaction, and keeps that transaction open. */
const keepsRefusedRollback = (database: Database) => {
  const setUpRefusal = Effect.map(setUp(database), (setup) => {
    const run = (statement: string) => setup.sql.unsafe(statement).unprepared
    return { ...setup, refuse: Effect.all([run("ROLLBACK"), run(`XA START '${crypto.randomUUID()}'`), setup.write]) }
  })
  const loops = { ...guards, "Leader.run": (use: (lease: Lease) => Program) => Leader.run("k", use) }

  it.live.each(Object.entries(loops))(
    "%s dies if the server refuses the rollback after a loss",
    ([, guard]) =>
      Effect.gen(function*() {
        const { lose, observe, refuse } = yield* setUpRefusal
        const seen = yield* observe(guard((lease) => plain(lease, Effect.andThen(refuse, lose))))
        assert.deepStrictEqual(seen, { handler: "defect", logged: 0, rows: 0 })
      })
  )

  it.live("fenced dies if the server refuses the rollback of failed work", () =>
    Effect.gen(function*() {
      const { observe, refuse } = yield* setUpRefusal
      const seen = yield* observe(unguarded((lease) => fenced(lease, Effect.andThen(refuse, Effect.fail("declined")))))
      assert.deepStrictEqual(seen, { handler: "defect", logged: 0, rows: 0 })
    }))
}

describeDatabase("PostgreSQL", hasPostgres, () => onEveryDatabase(postgresDatabase()))

for (const mysql of mysqls) {
  describeDatabase(mysql.name, mysql.isThere, () => {
    const database = mysqlDatabase(mysql)
    onEveryDatabase(database)
    keepsRefusedRollback(database)
  })
}
