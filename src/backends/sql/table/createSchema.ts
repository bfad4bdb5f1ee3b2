/**
 * The option `createSchema`: a migration on PostgreSQL also creates the schema that the table's name includes.
 *
 * It is off by default, because a misspelled schema would get a lock table of its own, and so a second holder.
 */
import * as Effect from "effect/Effect"
import { SqlError, UnknownError } from "effect/sql/SqlError"
import type { Misconfigured } from "../../../LockError.ts"
import { misconfigured } from "../../support/options/layerOptions.ts"
import * as Rules from "../../support/options/optionRules.ts"
import { isNoSchema } from "../errors.ts"
import type { Dialect } from "../pool/client.ts"
import { noSchema } from "../reasons.ts"
import { postgresBlock, postgresString, quotePart, show, type Table } from "./name.ts"

/** Refuses the option where it could have no effect. */
export const check = Effect.fnUntraced(function*(
  dialect: Dialect,
  table: Table,
  createSchema: unknown
): Effect.fn.Return<void, Misconfigured> {
  yield* Rules.checkOne("createSchema", createSchema, Rules.flag)
  if (createSchema !== true) return
  if (dialect !== "pg") return yield* misconfigured("the option createSchema is only for PostgreSQL: remove it")
  if (table.schema === undefined) {
    return yield* misconfigured(
      "the option createSchema needs a table with a schema, such as table: \"locks.effect_lock\" "
        + "(?table=locks.effect_lock in a URL). If processes already use a lock table, name that one"
    )
  }
})

/**
 * The statement that creates the schema unless it exists. Run it under the advisory lock for migrations.
 *
 * It looks first, because PostgreSQL refuses even CREATE SCHEMA IF NOT EXISTS to a role that may create no schemas. The
 * handler is for an application's own migration, which can create the schema concurrently without the advisory lock.
 * Its query locks a catalog, and so refreshes the session's cache, in which the schema would still be missing.
 */
export const statement = (schema: string): string =>
  postgresBlock(`BEGIN
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = ${postgresString(schema)}) THEN
    CREATE SCHEMA ${quotePart("pg", schema)};
  END IF;
EXCEPTION WHEN duplicate_schema OR unique_violation THEN
  PERFORM FROM pg_catalog.pg_namespace LIMIT 1;
END`)

/** Names the option in the error for a missing schema. The error stays a `SqlError`, which callers may be catching. */
export const withAdvice = (error: SqlError, table: Table): SqlError => {
  if (!isNoSchema(error)) return error
  const { cause, operation } = error.reason
  return new SqlError({ reason: new UnknownError({ cause, operation, message: noSchema(show(table)).detail }) })
}
