/** `migrate` names a table that everybody, or the visitors of a web API, may write to. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Result } from "effect"
import * as SqlFence from "effect-lock/fences/Sql"
import * as Sql from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { on, postgresClient, rewriting } from "../../../support/backends/sqlClients.ts"
import { logged } from "../../../support/logged.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../../../support/servers/PostgresServer.ts"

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

  it.live("warns of default grants on the tables of locks and fences, once visitors may use the schema", () =>
    Effect.gen(function*() {
      const sql = yield* root
      yield* sql`CREATE SCHEMA api`
      yield* sql`ALTER DEFAULT PRIVILEGES IN SCHEMA api GRANT ALL ON TABLES TO anon, authenticated`
      assert.isEmpty(yield* warningsOf(sql, Sql.migrate({ table: "api.locks" })))
      yield* sql`GRANT USAGE ON SCHEMA api TO anon, authenticated`
      const both = Effect.andThen(Sql.migrate({ table: "api.locks" }), SqlFence.migrate({ table: "api.fences" }))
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
