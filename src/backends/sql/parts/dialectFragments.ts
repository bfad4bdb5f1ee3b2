/**
 * The SQL that differs between databases. `statements.ts` builds the statements for permits and read locks from it.
 */
import { identity } from "effect/Function"
import * as Mysql from "../mysql.ts"
import type { Dialect } from "../pool/client.ts"
import { sizeColumns } from "../postgres/plans.ts"
import * as PostgresStatements from "../postgres/statements.ts"
import * as Sqlite from "../sqlite.ts"
import { sqliteNow } from "../table/row.ts"
import { untilWidth } from "./columnFormat.ts"

/** The SQL that differs between databases. */
export interface Fragments {
  readonly now: string
  /** The current time in microseconds since 1970. */
  readonly micros: string
  /** The time `#ttl` milliseconds from now. */
  readonly nowPlusTtl: string
  /**
   * The row's current expiry. MySQL's version adds a microsecond, so that an UPDATE always counts the row as changed.
   */
  readonly expiry: string
  readonly greatest: string
  readonly indexOf: string
  /** Returns SQL for the text that follows `head` in the column `parts`. The column must contain `head`. */
  readonly textAfter: (head: string) => string
  /** Wraps an expression that reads the column `parts` many times, so that the database loads it only once. */
  readonly withListLoaded: (expression: string) => string
  readonly join: (...texts: ReadonlyArray<string>) => string
  readonly padded: (number: string) => string
  /** The columns to select in the statement that reads a lock's row. */
  readonly read: string
  readonly insert: string
  /** The columns that report the table's size to `../postgres/plans.ts`, with a leading comma. */
  readonly tableSize: string
  readonly hasQueue: boolean
  readonly returning: string
}

const joined = (...texts: ReadonlyArray<string>): string => `(${texts.join(" || ")})`

const textAfter = (head: string): string => `substr(parts, instr(parts, ${head}) + length(${head}))`

const insert = (now: string, epoch: string): string => `INSERT INTO {table}
  (namespace, name, token, expires_at, acquired_at, metadata, dead, dead_before, dead_since)
VALUES (:namespace, :key, 0, ${now}, ${now}, '{}', '', '', ${epoch})`

/** The fragments of each database. */
export const dialectFragments: Readonly<Record<Dialect, Fragments>> = {
  pg: {
    now: "clock_timestamp()",
    micros: PostgresStatements.micros,
    nowPlusTtl: "clock_timestamp() + #ttl * interval '1 millisecond'",
    expiry: "expires_at",
    greatest: "greatest",
    indexOf: "strpos",
    textAfter: (head) => `split_part(parts, ${head}, 2)`,
    // Copy `parts` once in a subquery. PostgreSQL would otherwise fetch and decompress a long value at each use.
    withListLoaded: (expression) => `(SELECT ${expression} FROM (SELECT l.parts || '' AS parts OFFSET 0) p)`,
    join: joined,
    padded: (number) => `lpad((${number})::text, ${untilWidth}, '0')`,
    read: `${PostgresStatements.holderColumns}, queue, ${
      PostgresStatements.millis("turn_until - clock_timestamp()")
    } AS turn`,
    insert: `${insert("clock_timestamp()", "'epoch'")} ON CONFLICT DO NOTHING`,
    tableSize: `, ${sizeColumns(":table")}`,
    hasQueue: true,
    returning: " RETURNING 1"
  },
  mysql: {
    now: "UTC_TIMESTAMP(6)",
    micros: "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
    nowPlusTtl: "UTC_TIMESTAMP(6) + INTERVAL (#ttl * 1000) MICROSECOND",
    expiry: "expires_at + INTERVAL 1 MICROSECOND",
    greatest: "GREATEST",
    indexOf: "INSTR",
    textAfter,
    withListLoaded: identity,
    join: (...texts) => `CONCAT(${texts.join(", ")})`,
    padded: (number) => `CAST(LPAD(${number}, ${untilWidth}, '0') AS BINARY)`,
    read: `${Mysql.holderColumns}, ${Mysql.sessionColumns}`,
    insert: `${insert("UTC_TIMESTAMP(6)", "'1970-01-01'")} ON DUPLICATE KEY UPDATE token = token`,
    tableSize: "",
    hasQueue: false,
    returning: ""
  },
  sqlite: {
    now: sqliteNow,
    micros: `${sqliteNow} * 1000`,
    nowPlusTtl: `${sqliteNow} + #ttl`,
    expiry: "expires_at",
    greatest: "max",
    indexOf: "instr",
    textAfter,
    withListLoaded: identity,
    join: joined,
    padded: (number) => `printf('%0${untilWidth}d', ${number})`,
    read: Sqlite.holderColumns,
    insert: `${insert(sqliteNow, "0")} ON CONFLICT DO NOTHING`,
    tableSize: "",
    hasQueue: false,
    returning: " RETURNING 1"
  }
}
