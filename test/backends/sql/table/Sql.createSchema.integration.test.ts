/** The option `createSchema`, on the layer and on `migrate`. */
import { assert, it } from "@effect/vitest"
import { Effect, Fiber, type Scope } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { failureOf } from "../../../support/backends/operations.ts"
import { operations } from "../../../support/backends/redisLocks.ts"
import { locksOn, on, onEveryConnection } from "../../../support/backends/sqlClients.ts"
import { mysqlDatabase, mysqls, postgresDatabase, sqliteDatabase } from "../../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { acceptOddSpellings } from "../../../support/servers/variables.ts"
import { until } from "../../../support/until.ts"
import { describeDatabase } from "../describeDatabase.ts"

const table = "locks.effect_lock"

type Migration = (client: SqlClient, options: Sql.Options) => Effect.Effect<unknown, Error, Scope.Scope>

const migrations: Readonly<Record<string, Migration>> = {
  migrate: (client, options) => on(client)(Sql.migrate(options)),
  "migrate: true": (client, options) =>
    Effect.flatMap(locksOn(client, { ...options, migrate: true }), (backend) => operations(backend).tryAcquire("a"))
}

const schemasOf = (root: SqlClient) =>
  Effect.map(
    root<{ name: string }>`SELECT nspname::text AS name FROM pg_namespace WHERE nspname !~ '^(pg_|public|information)'`,
    (rows) => rows.map(({ name }) => name)
  )

const untilWaiting = (root: SqlClient, sessions: number) =>
  until(
    `${sessions} sessions wait`,
    Effect.map(root`SELECT 1 FROM pg_locks WHERE NOT granted`, (rows) => rows.length === sessions)
  )

describeDatabase("createSchema on PostgreSQL", hasPostgres, () => {
  const database = postgresDatabase()

  for (const [name, migrate] of Object.entries(migrations)) {
    it.live(`${name} creates a schema only with the option, which its error names`, () =>
      Effect.gen(function*() {
        const root = yield* (yield* database)
        const error = yield* Effect.flip(migrate(root, { table }))
        assert.match(error.message, /the schema of locks.effect_lock does not exist.*createSchema/)
        assert.propertyVal(error, "_tag", name === "migrate" ? "SqlError" : "LockBackendError")
        assert.isEmpty(yield* schemasOf(root))
        yield* migrate(root, { table, createSchema: true })
        yield* root`SELECT 1 FROM locks.effect_lock`
      }))

    it.live(`${name} creates a schema of any name`, () =>
      Effect.gen(function*() {
        const root = yield* (yield* database)
        yield* acceptOddSpellings
        const schema = `A'b\\'$$"c; é`
        for (const last of ["one", "two"]) yield* migrate(root, { table: `${schema}.${last}`, createSchema: true })
        assert.deepStrictEqual(yield* schemasOf(root), [schema])
      }))

    it.live(`${name} refuses the option for a table without a schema`, () =>
      Effect.gen(function*() {
        const root = yield* (yield* database)
        const { message } = yield* Effect.flip(migrate(root, { createSchema: true }))
        assert.include(message, "createSchema needs a table with a schema")
        assert.isEmpty(yield* root`SELECT 1 FROM pg_tables WHERE schemaname = 'public'`)
      }))

    it.live(`${name} needs the permission to create schemas only while the schema is missing`, () =>
      Effect.gen(function*() {
        const open = yield* database
        const [root, client] = yield* Effect.all([open, open])
        const role = root(`role of ${name}`)
        yield* root`CREATE ROLE ${role}`
        yield* onEveryConnection(client, `SET ROLE "role of ${name}"`)
        yield* Effect.flip(migrate(client, { table, createSchema: true }))
        assert.isEmpty(yield* schemasOf(root))
        yield* root`CREATE SCHEMA locks AUTHORIZATION ${role}`
        yield* migrate(client, { table, createSchema: true })
        yield* client`SELECT 1 FROM locks.effect_lock`
      }))

    it.live(`${name} succeeds while the application's own migration creates the schema`, () =>
      Effect.gen(function*() {
        const open = yield* database
        const [root, application, client] = yield* Effect.all([open, open, open])
        // Repeat it, because a session with a warm catalog cache can go on believing that the schema is missing.
        for (let round = 0; round < 10; round++) {
          const options = { table: `locks${round}.effect_lock`, createSchema: true }
          const migrating = yield* application.withTransaction(Effect.gen(function*() {
            yield* application`CREATE SCHEMA ${application(`locks${round}`)}`
            return yield* Effect.tap(Effect.forkChild(migrate(client, options)), untilWaiting(root, 1))
          }))
          yield* Fiber.join(migrating)
          yield* root`SELECT 1 FROM ${root(options.table)}`
        }
      }))
  }

  // Under the stricter levels, a waiter's snapshot is older than the schema.
  for (const isolation of ["read committed", "repeatable read", "serializable"]) {
    it.live(`processes that all find the schema missing create it once (${isolation})`, () =>
      Effect.gen(function*() {
        const open = yield* database
        const [root, first] = yield* Effect.all([open, open])
        const start = Effect.fnUntraced(function*(migrate: Migration, name: string) {
          const client = yield* open
          yield* onEveryConnection(client, `SET default_transaction_isolation = '${isolation}'`)
          return yield* Effect.forkChild(migrate(client, { table: name, createSchema: true }))
        })
        const others = yield* first.withTransaction(Effect.gen(function*() {
          // This migration holds the advisory lock, and creates no schema.
          yield* on(first)(Sql.migrate())
          const fibers = []
          for (const migrate of Object.values(migrations)) {
            for (const name of [table, table, "locks.other"]) fibers.push(yield* start(migrate, name))
          }
          yield* untilWaiting(root, fibers.length)
          return fibers
        }))
        yield* Fiber.joinAll(others)
        assert.deepStrictEqual(yield* schemasOf(root), ["locks"])
        yield* operations(yield* locksOn(root, { table })).expectRefusal("b")
      }))
  }

  it.live("a layer without migrate creates no schema", () =>
    Effect.gen(function*() {
      const root = yield* (yield* database)
      const locks = operations(yield* locksOn(root, { table, createSchema: true }))
      assert.include((yield* failureOf(locks.tryAcquire("a"))).message, "locks.effect_lock is missing")
      assert.isEmpty(yield* schemasOf(root))
    }))

  it.live("the caller's ROLLBACK also removes the schema", () =>
    Effect.gen(function*() {
      const root = yield* (yield* database)
      const migration = on(root)(Sql.migrate({ table, createSchema: true }))
      assert.strictEqual(yield* Effect.flip(root.withTransaction(Effect.andThen(migration, Effect.fail("no")))), "no")
      assert.isEmpty(yield* schemasOf(root))
    }))
})

const otherDatabases = [
  { name: "SQLite", isThere: true, database: sqliteDatabase },
  ...mysqls.map((each) => ({ ...each, database: mysqlDatabase(each) }))
]

for (const { database, isThere, name } of otherDatabases) {
  describeDatabase(`createSchema on ${name}`, isThere, () => {
    it.live("the layer and migrate refuse true, and accept false", () =>
      Effect.gen(function*() {
        const client = yield* (yield* database)
        for (const migrate of Object.values(migrations)) {
          const { message } = yield* Effect.flip(migrate(client, { table, createSchema: true }))
          assert.include(message, "createSchema is only for PostgreSQL")
          yield* migrate(client, { createSchema: false })
        }
      }))
  })
}
