/**
 * Warns if a PostgreSQL table hides another of the same name, later on the search path.
 *
 * CREATE TABLE IF NOT EXISTS looks only in the schema where it would create the table. A second table is not an error,
 * because an application may want one in each tenant's schema.
 */
import * as Effect from "effect/Effect"
import type { SqlClient } from "effect/sql/SqlClient"
import { logWarning } from "../../../internal/common/telemetry/log.ts"

/**
 * Whether the table stores locks or fencing tokens. The warning tells users where to set the table's name: a lock
 * table can be named in the lock URL, but a fence's table only in the fence's options.
 */
export type TableUse = "locks" | "fences"

/** Warns of each table that the quoted `table` shadows. Logs nothing if the check fails. */
export const warnOfShadowedTables = (sql: SqlClient, table: string, use: TableUse): Effect.Effect<void> =>
  sql.unsafe<Shadowing>(shadowings, [table]).unprepared.pipe(
    // The savepoint keeps a failure from aborting the caller's transaction.
    sql.withTransaction,
    Effect.flatMap(Effect.forEach((shadowing) => logWarning(warningOf(shadowing, use)))),
    Effect.ignore
  )

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

interface Shadowing {
  readonly own: string
  readonly shadowed: string
  /** The oldest table on the search path. `searchPath.ts` advises the oldest too, or two processes would swap tables. */
  readonly oldest: string
}

const warningOf = ({ oldest, own, shadowed }: Shadowing, use: TableUse): string =>
  `${own} shadows ${shadowed} on the search path, and processes that use different tables do not exclude each other. `
  + `Unless you want both tables, stop the processes that use ${own === oldest ? shadowed : own}, drop it, and set `
  + `table: ${JSON.stringify(oldest)} `
  + `${use === "locks" ? "(?table= in a URL) everywhere" : "in every fence's options"}, including for migrate. `
  + "Each role needs SELECT, INSERT and UPDATE on that table, and only its owner should run migrate"

const shadowings = `WITH namesakes AS (
  SELECT c.oid, format('%s.%s', n.nspname, c.relname) AS name,
    array_position(current_schemas(false), n.nspname) AS place
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relname = (SELECT relname FROM pg_catalog.pg_class WHERE oid = to_regclass($1::text))
)
SELECT own.name AS own, other.name AS shadowed,
  (SELECT name FROM namesakes WHERE place >= own.place ORDER BY oid LIMIT 1) AS oldest
FROM namesakes own JOIN namesakes other ON other.place > own.place
WHERE own.oid = to_regclass($1::text)
ORDER BY other.place`
