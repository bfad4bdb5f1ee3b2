/** A new table is closed to the visitors of a web API, and `migrate` names a table that they or everybody may write to. */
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

const root = oncePerFile(Effect.orDie(Effect.gen(function*() {
  const sql = yield* postgresClient((yield* postgresServer()).port)
  for (const role of ["app", "web", "anon IN ROLE web", "authenticated"]) yield* sql.unsafe(`CREATE ROLE ${role}`)
  return sql
})))

const warningsOf = <E>(sql: SqlClient, migrate: Effect.Effect<void, E, SqlClient>) =>
  Effect.map(logged(on(sql)(migrate)), ({ lines, result }) => Result.getOrThrow(Result.map(result, () => lines)))

const secured = "ALTER TABLE $ ENABLE ROW LEVEL SECURITY"

/** Statements on the table `$`, and whom the warning names afterwards. */
const grants: ReadonlyArray<readonly [statements: ReadonlyArray<string>, named: string | undefined]> = [
  [["GRANT DELETE ON $ TO PUBLIC"], "PUBLIC"],
  [["GRANT UPDATE (expires_at) ON $ TO authenticated"], "authenticated"],
  [["GRANT INSERT ON $ TO web"], "anon"],
  [["GRANT DELETE ON $ TO anon", secured, "CREATE POLICY p ON $ USING (true)"], "anon"],
  [["GRANT DELETE ON $ TO anon", secured], undefined],
  [["GRANT SELECT ON $ TO PUBLIC, anon", "GRANT ALL ON $ TO app"], undefined]
]

describe.skipIf(!hasPostgres)("migrate on PostgreSQL", () => {
  for (const [index, [statements, named]] of grants.entries()) {
    it.live(`names ${named ?? "nobody"} after ${statements.join("; ")}`, () =>
      Effect.gen(function*() {
        const sql = yield* root
        const migrate = warningsOf(sql, Sql.migrate({ table: `Locks ${index}` }))
        assert.isEmpty(yield* migrate)
        for (const statement of statements) yield* sql.unsafe(statement.replace("$", `"Locks ${index}"`))
        const warnings = yield* migrate
        if (named === undefined) return assert.isEmpty(warnings)
        assert.lengthOf(warnings, 1)
        assert.match(warnings[0]!, new RegExp(`${named}.* may write to`))
        yield* sql.unsafe(warnings[0]!.split("run: ")[1]!)
        assert.isEmpty(yield* migrate, "the warning's statement revokes the rights")
      }))
  }

  it.live("warns of an existing table's grants, once visitors may use the schema", () =>
    Effect.gen(function*() {
      const sql = yield* root
      const both = Effect.andThen(Sql.migrate({ table: "api.locks" }), SqlFence.migrate({ table: "api.fences" }))
      yield* sql`CREATE SCHEMA api`
      yield* warningsOf(sql, both)
      yield* sql`GRANT ALL ON ALL TABLES IN SCHEMA api TO anon, authenticated`
      assert.isEmpty(yield* warningsOf(sql, both))
      yield* sql`GRANT USAGE ON SCHEMA api TO anon, authenticated`
      assert.deepStrictEqual((yield* warningsOf(sql, both)).map((line) => line.split("run: ")[1]), [
        "REVOKE ALL ON api.locks FROM anon, authenticated",
        "REVOKE ALL ON api.fences FROM anon, authenticated"
      ])
    }))

  it.live("succeeds in the caller's transaction on a server that can't list the grants", () =>
    Effect.gen(function*() {
      const sql = rewriting(yield* root, (text) => text.replace("aclexplode", "no_such_function"))
      assert.isEmpty(yield* warningsOf(sql, sql.withTransaction(Sql.migrate())))
      assert.isEmpty(yield* sql`SELECT * FROM effect_lock`)
    }))
})

describe.skipIf(!hasPostgres)("a new table on PostgreSQL", () => {
  const execute = (statement: string) => Effect.flatMap(SqlClient, (sql) => sql.unsafe(statement).unprepared)

  // The name needs every kind of quoting.
  const name = `it's $effect_lock$ "new"`

  const creations: Readonly<Record<string, (schema: string) => Effect.Effect<unknown, unknown, SqlClient>>> = {
    "SqlLock.migrate": (schema) => Sql.migrate({ table: `${schema}.${name}` }),
    "migrate: true": (schema) =>
      Effect.provide(Lock.inspect("k"), Sql.layer({ table: `${schema}.${name}`, migrate: true })),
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
