/**
 * Processes that share a lock in a database: one holder at a time and tokens in order, also while some of them are killed.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, type Scope } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { audit } from "../../support/audit.ts"
import { clientOf, locksOn, on } from "../../support/backends/sqlClients.ts"
import { mysqls } from "../../support/backends/sqlDatabases.ts"
import { kill, start } from "../../support/children.ts"
import { pgbouncerServer } from "../../support/servers/PgbouncerServer.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { until } from "../../support/until.ts"

const rounds = sized({ whole: 30, sample: 5 })

interface Target {
  readonly kind: string
  readonly isThere: boolean
  readonly location: Effect.Effect<string, never, Scope.Scope>
}

const postgres = Effect.map(postgresServer(), ({ port }) => port)

const targets: Readonly<Record<string, Target>> = {
  "PostgreSQL": {
    kind: "postgres",
    isThere: hasPostgres,
    location: Effect.map(postgres, (port) => `${port}/postgres`)
  },
  "PostgreSQL behind pgbouncer": {
    kind: "pgbouncer",
    isThere: hasPostgres && isInstalled("pgbouncer"),
    location: Effect.map(Effect.flatMap(postgres, pgbouncerServer), ({ port }) => `${port}/postgres`)
  },
  ...Object.fromEntries(mysqls.map(({ isThere, name, server }) => [
    name,
    { kind: "mysql", isThere, location: Effect.map(server, ({ port }) => `${port}/mysql`) }
  ])),
  "SQLite": {
    kind: "sqlite",
    isThere: true,
    location: Effect.map(
      Effect.acquireRelease(
        Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-sqlite-"))),
        (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
      ),
      (folder) => path.join(folder, "locks.db")
    )
  }
}

const serial: Readonly<Record<string, string>> = {
  sqlite: "INTEGER PRIMARY KEY AUTOINCREMENT",
  mysql: "BIGINT AUTO_INCREMENT PRIMARY KEY"
}

const chosen = sized({ whole: Object.keys(targets), sample: ["PostgreSQL", "SQLite"] })

for (const [name, { isThere, kind, location }] of Object.entries(targets).filter(([name]) => chosen.includes(name))) {
  describe.skipIf(!isThere)(`processes on ${name}`, () => {
    it.live("processes hold the lock one at a time, and continue when others are killed", () =>
      Effect.gen(function*() {
        const at = yield* location
        const root = yield* clientOf(kind, at, 10_000)
        yield* on(root)(Sql.migrate())
        yield* root.unsafe(
          `CREATE TABLE journal (id ${serial[kind] ?? "BIGSERIAL PRIMARY KEY"}, what VARCHAR(60) NOT NULL)`
        )
          .unprepared
        const worker = (callers: number, rounds: number) =>
          start(import.meta.resolve("./Sql.worker.ts"), [kind, at, ...[callers, rounds, 1500].map(String)])
        const survivors = yield* Effect.all(Array.from({ length: 3 }, () => worker(2, rounds)), {
          concurrency: "unbounded"
        })
        const victims = yield* Effect.all(Array.from({ length: 3 }, () => worker(2, 100_000)), {
          concurrency: "unbounded"
        })
        for (const child of [...survivors, ...victims]) yield* child.expect("ready")
        const journal = Effect.map(
          root<{ what: string }>`SELECT what FROM journal ORDER BY id`,
          (rows) => rows.map(({ what }) => what)
        )
        for (const victim of victims) yield* victim.say("go")
        for (const victim of victims) {
          const before = (yield* journal).length
          yield* until("the processes make progress", Effect.map(journal, ({ length }) => length > before + 5))
          yield* kill([victim])
          if (victim === victims[0]) { for (const child of survivors) yield* child.say("go") }
        }
        for (const child of survivors) yield* child.expect("done")
        const { entered, left } = audit(yield* journal)
        assert.isAtLeast(left, 3 * 2 * rounds)
        assert.isAtMost(entered - left, victims.length)
      }).pipe(Effect.provide(NodeServices.layer)))
  })
}

describe.skipIf(!hasPostgres)("a holder that is killed in the middle of a statement", () => {
  // The database learns of a dead client when the statement ends.
  const seconds = 8
  const history = (kind: "fenced" | "bare") =>
    Effect.gen(function*() {
      const location = yield* targets["PostgreSQL"]!.location
      const root = yield* clientOf("postgres", location, 10_000)
      yield* on(root)(Sql.migrate())
      const isRunning = Effect.map(
        root`SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%the long one%' AND pid <> pg_backend_pid()`,
        (rows) => rows.length > 0
      )
      const worker = yield* start(import.meta.resolve("./SqlStatement.worker.ts"), [location, kind, String(seconds)])
      yield* worker.expect("held")
      yield* until("it is at its statement", isRunning)
      yield* kill([worker])
      const backend = yield* locksOn(yield* clientOf("postgres", location, 0))
      return yield* Effect.provideService(Lock.guard(isRunning, "k", { ttl: "1500 millis" }), LockBackend, backend)
    }).pipe(Effect.provide(NodeServices.layer))

  it.live("with the guard, the next holder starts only after the statement has ended", () =>
    Effect.map(history("fenced"), (isRunning) => assert.isFalse(isRunning)))

  it.live("control: without the guard, the next holder starts while the statement runs", () =>
    Effect.map(history("bare"), (isRunning) => assert.isTrue(isRunning)))
})

describe.skipIf(!hasPostgres)("a holder whose process is stopped for longer than its lease lasts", () => {
  /** The outcome of its transaction when it resumes under the next holder, and the rows that were written. */
  const history = (kind: "bare" | "fenced" | "inside") =>
    Effect.gen(function*() {
      const location = yield* targets["PostgreSQL"]!.location
      const root = yield* clientOf("postgres", location, 10_000)
      yield* on(root)(Sql.migrate())
      yield* root`CREATE TABLE notes (note text NOT NULL)`
      const worker = yield* start(import.meta.resolve("./SqlPause.worker.ts"), [location, kind])
      yield* worker.expect("stands")
      yield* worker.signal("SIGSTOP")
      const backend = yield* locksOn(yield* clientOf("postgres", location, 0))
      const became = yield* Effect.provideService(
        Effect.scoped(Effect.gen(function*() {
          const lease = yield* withLock("k", { ttl: "1 minute" })
          yield* on(root)(Sql.fenced(lease)(root`INSERT INTO notes (note) VALUES ('next')`))
          yield* worker.signal("SIGCONT")
          yield* worker.say("go")
          const became = yield* worker.hear
          yield* lease.check
          return became.join(" ")
        })),
        LockBackend,
        backend
      )
      const notes = yield* root<{ note: string }>`SELECT note FROM notes`
      return { became, notes: notes.map(({ note }) => note) }
    }).pipe(Effect.provide(NodeServices.layer))

  it.live("the guard refuses the late transaction, and nothing of it is written", () =>
    Effect.map(
      history("fenced"),
      (result) => assert.deepStrictEqual(result, { became: "LockLost Taken", notes: ["next"] })
    ))

  it.live("a holder that is stopped inside its guarded transaction loses the lock and the transaction after idleLimit", () =>
    Effect.map(history("inside"), ({ became, notes }) => {
      assert.notStrictEqual(became, "committed")
      assert.deepStrictEqual(notes, ["next"])
    }))

  it.live("control: without the guard, the late holder writes beside the next one", () =>
    Effect.map(
      history("bare"),
      (result) => assert.deepStrictEqual(result, { became: "committed", notes: ["next", "late"] })
    ))
})
