/** Every migration closes a lock table or fence table to the visitors of a web API. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Result } from "effect"
import { Lock } from "effect-lock"
import * as SqlFence from "effect-lock/fences/Sql"
import * as Sql from "effect-lock/layers/Sql"
import { SqlClient } from "effect/sql/SqlClient"
import * as Schema from "../../../../src/backends/sql/table/schema.ts"
import { on, postgresClient, rewriting } from "../../../support/backends/sqlClients.ts"
import { logged } from "../../../support/logged.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../../../support/servers/PostgresServer.ts"
import { acceptOddSpellings } from "../../../support/servers/variables.ts"

const server = oncePerFile(postgresServer())

const root = oncePerFile(Effect.orDie(Effect.gen(function*() {
  const sql = yield* postgresClient((yield* server).port)
  for (const role of ["app LOGIN", "anon", "authenticated"]) yield* sql.unsafe(`CREATE ROLE ${role}`)
  return sql
})))

const warningsOf = <E>(sql: SqlClient, migrate: Effect.Effect<void, E, SqlClient>) =>
  Effect.map(logged(on(sql)(migrate)), ({ lines, result }) => Result.getOrThrow(Result.map(result, () => lines)))

const execute = (statement: string) => Effect.flatMap(SqlClient, (sql) => sql.unsafe(statement).unprepared)

/** Makes a first request with `migrate: true`. Its timeout includes the migration, which a busy machine can delay. */
const migrateByLayer = (table: string) =>
  Effect.provide(
    Lock.inspect("k"),
    Sql.layer({ table, migrate: true, defaults: { ttl: "5 minutes", operationTimeout: "1 minute" } })
  )

// The name needs every kind of quoting.
const name = `it's $effect_lock$ "new"`

const creations: Readonly<Record<string, (schema: string) => Effect.Effect<unknown, unknown, SqlClient>>> = {
  "SqlLock.migrate": (schema) => Sql.migrate({ table: `${schema}.${name}` }),
  "migrate: true": (schema) => migrateByLayer(`${schema}.${name}`),
  "SqlLock.ddl": (schema) => Effect.forEach(Sql.ddl("pg", `${schema}.${name}`), execute),
  "migrate --print": (schema) => Effect.forEach(Schema.script("pg", { schema, name }).split(/(?=^ALTER)/m), execute),
  "SqlFence.migrate": (schema) => SqlFence.migrate({ table: `${schema}.${name}` }),
  "SqlFence.ddl": (schema) => execute(SqlFence.ddl("pg", `${schema}.${name}`))
}

const rolesWithAccess = (sql: SqlClient, schema: string) =>
  Effect.map(
    sql<{ readonly role: string }>`SELECT role FROM unnest(ARRAY['anon', 'app', 'authenticated']) role, pg_class c
      WHERE c.relnamespace = to_regnamespace(${schema}::text) AND c.relkind = 'r'
        AND has_table_privilege(role, c.oid, 'SELECT, INSERT, UPDATE, DELETE, TRUNCATE') ORDER BY role`,
    (rows) => rows.map(({ role }) => role)
  )

describe.skipIf(!hasPostgres)("an existing table on PostgreSQL", () => {
  for (const [index, [way, migrate]] of Object.entries(creations).entries()) {
    it.live(`that a restore has opened is closed by ${way}, which keeps the manual's grant`, () =>
      Effect.gen(function*() {
        yield* acceptOddSpellings
        const [sql, schema] = [yield* root, `restored${index}`]
        yield* sql`CREATE SCHEMA ${sql(schema)}`
        yield* on(sql)(migrate(schema))
        yield* sql`GRANT ALL ON ALL TABLES IN SCHEMA ${sql(schema)} TO anon, app, authenticated`
        yield* on(sql)(migrate(schema))
        assert.deepStrictEqual(yield* rolesWithAccess(sql, schema), ["app"])
        yield* sql`GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA ${sql(schema)} TO authenticated`
        yield* on(sql)(migrate(schema))
        assert.deepStrictEqual(yield* rolesWithAccess(sql, schema), ["app", "authenticated"])
      }))
  }

  it.live("is closed by migrate: true when it also lacks a column", () =>
    Effect.gen(function*() {
      const [sql, table] = [yield* root, "older.locks"]
      yield* on(sql)(Sql.migrate({ table, createSchema: true }))
      yield* sql`ALTER TABLE older.locks DROP COLUMN kept`
      yield* sql`GRANT ALL ON older.locks TO anon`
      yield* on(sql)(migrateByLayer(table))
      assert.isEmpty(yield* rolesWithAccess(sql, "older"))
    }))

  it.live("that visitors can reach is refused by a user who may not close it, and the advised statement works", () =>
    Effect.gen(function*() {
      const [sql, table] = [yield* root, "api.locks"]
      const app = yield* postgresClient((yield* server).port, { username: "app" })
      const migrations = [
        Effect.asVoid(migrateByLayer(table)),
        Sql.migrate({ table })
      ].map((migration: Effect.Effect<void, { readonly message: string }, SqlClient>) => on(app)(migration))
      yield* on(sql)(Sql.migrate({ table, createSchema: true }))
      yield* sql`GRANT ALL ON api.locks TO anon, app`
      yield* sql`GRANT USAGE ON SCHEMA api TO app`
      yield* Effect.all(migrations)
      yield* sql`GRANT USAGE ON SCHEMA api TO anon`
      const remedy = "REVOKE ALL ON api.locks FROM anon"
      for (const migration of migrations) assert.include((yield* Effect.flip(migration)).message, remedy)
      yield* sql`ALTER TABLE api.locks ENABLE ROW LEVEL SECURITY`
      yield* Effect.all(migrations)
      yield* sql`ALTER TABLE api.locks DISABLE ROW LEVEL SECURITY`
      yield* sql.unsafe(remedy)
      yield* Effect.all(migrations)
    }))

  it.live("is migrated in the caller's transaction on a server that can't list the grants", () =>
    Effect.gen(function*() {
      const sql = rewriting(yield* root, (text) => text.replace("aclexplode", "no_such_function"))
      yield* on(sql)(Sql.migrate())
      assert.isEmpty(yield* warningsOf(sql, sql.withTransaction(Sql.migrate())))
      assert.isEmpty(yield* sql`SELECT * FROM effect_lock`)
    }))
})

describe.skipIf(!hasPostgres)("a new table on PostgreSQL", () => {
  for (const [index, [way, create]] of Object.entries(creations).entries()) {
    it.live(`of ${way} is closed to visitors, but keeps other roles' default grants and all later ones`, () =>
      Effect.gen(function*() {
        yield* acceptOddSpellings
        const [sql, schema] = [yield* root, `supabase${index}`]
        yield* sql`CREATE SCHEMA ${sql(schema)}`
        yield* sql`ALTER DEFAULT PRIVILEGES IN SCHEMA ${sql(schema)} GRANT ALL ON TABLES TO anon, app, authenticated`
        yield* on(sql)(create(schema))
        assert.deepStrictEqual(yield* rolesWithAccess(sql, schema), ["app"])
        yield* sql`GRANT SELECT ON ALL TABLES IN SCHEMA ${sql(schema)} TO authenticated`
        yield* on(sql)(create(schema))
        assert.deepStrictEqual(yield* rolesWithAccess(sql, schema), ["app", "authenticated"])
      }))
  }

  it.live("stays open to a visitor's role that creates it", () =>
    Effect.gen(function*() {
      const sql = yield* root
      yield* sql`CREATE SCHEMA own AUTHORIZATION authenticated`
      const migration = Effect.andThen(sql`SET LOCAL ROLE authenticated`, Sql.migrate({ table: "own.locks" }))
      yield* warningsOf(sql, sql.withTransaction(migration))
      assert.deepStrictEqual(yield* rolesWithAccess(sql, "own"), ["authenticated"])
    }))
})
