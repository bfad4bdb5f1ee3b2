/**
 * The statements for the parts of a lock, written once for all databases. Each commits by itself, so a paused process
 * keeps no row locked.
 *
 * Every change is one UPDATE whose conditions and values come from the row that it locks. After a wait, READ COMMITTED
 * reads only that row again.
 */
import * as Effect from "effect/Effect"
import type { SqlClient } from "effect/sql/SqlClient"
import { shared } from "../../../LockPart.ts"
import { reservedFor } from "../freePermits.ts"
import { changes, type Dialect, type Row, rows, rowsWithoutWaiting } from "./client.ts"
import { type Failure, wasRolledBack } from "./errors.ts"
import * as Mysql from "./mysql.ts"
import { compile, type Compiled, type Values } from "./namedParameters.ts"
import { notifying } from "./notify.ts"
import { width } from "./partList.ts"
import * as Postgres from "./postgresStatements.ts"
import { sqliteNow, turnDuration } from "./record.ts"
import * as Sqlite from "./sqlite.ts"

/** Sends a statement for a key's row. A change returns one row if its condition held, and none otherwise. */
export type Run = (
  statement: keyof ReturnType<typeof statementsOf>,
  key: string,
  values?: Values
) => Effect.Effect<ReadonlyArray<Row>, Failure>

/** How many entries `sweep` removes: `:over0`, `:over1` and so on. */
export const sweptAtOnce = 16

/** `table` is quoted. */
export const make = (sql: SqlClient, dialect: Dialect, namespace: string, table: string): Run => {
  const statements = statementsOf(dialects[dialect])
  const send = dialect === "sqlite" ? rowsWithoutWaiting(sql) : rows(sql)
  const [notify, change] = [notifying(send), changes(sql)]
  const compiled = new Map<string, Compiled>()
  return (statement, key, values) => {
    if (!compiled.has(statement)) compiled.set(statement, compile(dialect, statements[statement], table))
    const { notifies, paramsOf, text } = compiled.get(statement)!
    const params = paramsOf({ namespace, key, ...values })
    const sent = dialect === "mysql" && statement !== "read"
      ? Effect.map(change(text, params), (count) => count > 0 ? [{}] : [])
      : notifies
      ? notify(key, text, params)
      : send(text, params)
    // Under SERIALIZABLE, only one of several concurrent writers succeeds.
    return Effect.retry(sent, { times: 20, while: wasRolledBack })
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** The SQL that differs between databases. */
interface Fragments {
  readonly now: string
  /** The same in microseconds since 1970. */
  readonly micros: string
  /** The time in `#ttl` milliseconds. */
  readonly later: string
  /** `expires_at`; a little later on MySQL, where an UPDATE must change a value. */
  readonly expiry: string
  readonly greatest: string
  readonly find: string
  readonly join: (...texts: ReadonlyArray<string>) => string
  readonly padded: (number: string) => string
  /** The columns that `read` selects. */
  readonly read: string
  readonly insert: string
  readonly hasQueue: boolean
  readonly returning: string
}

const joined = (...texts: ReadonlyArray<string>): string => `(${texts.join(" || ")})`

const insert = (now: string, never: string): string => `INSERT INTO {table}
  (namespace, name, token, expires_at, acquired_at, metadata, dead, dead_before, dead_since)
VALUES (:namespace, :key, 0, ${now}, ${now}, '{}', '', '', ${never})`

const dialects: Readonly<Record<Dialect, Fragments>> = {
  pg: {
    now: "clock_timestamp()",
    micros: Postgres.micros,
    later: "clock_timestamp() + #ttl * interval '1 millisecond'",
    expiry: "expires_at",
    greatest: "greatest",
    find: "strpos",
    join: joined,
    padded: (number) => `lpad((${number})::text, ${width}, '0')`,
    read: `${Postgres.holder}, ${Postgres.first} AS first, strpos(queue, :marker) AS queued,
  ${Postgres.millis("turn_until - clock_timestamp()")} AS turn`,
    insert: `${insert("clock_timestamp()", "'epoch'")} ON CONFLICT DO NOTHING`,
    hasQueue: true,
    returning: " RETURNING 1"
  },
  mysql: {
    now: "UTC_TIMESTAMP(6)",
    micros: "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
    later: "UTC_TIMESTAMP(6) + INTERVAL (#ttl * 1000) MICROSECOND",
    expiry: "expires_at + INTERVAL 1 MICROSECOND",
    greatest: "GREATEST",
    find: "INSTR",
    join: (...texts) => `CONCAT(${texts.join(", ")})`,
    padded: (number) => `CAST(LPAD(${number}, ${width}, '0') AS BINARY)`,
    read: `${Mysql.holder}, ${Mysql.session}`,
    insert: `${insert("UTC_TIMESTAMP(6)", "'1970-01-01'")} ON DUPLICATE KEY UPDATE token = token`,
    hasQueue: false,
    returning: ""
  },
  sqlite: {
    now: sqliteNow,
    micros: `${sqliteNow} * 1000`,
    later: `${sqliteNow} + #ttl`,
    expiry: "expires_at",
    greatest: "max",
    find: "instr",
    join: joined,
    padded: (number) => `printf('%0${width}d', ${number})`,
    read: Sqlite.holder,
    insert: `${insert(sqliteNow, "0")} ON CONFLICT DO NOTHING`,
    hasQueue: false,
    returning: " RETURNING 1"
  }
}

// MySQL assigns from left to right: a column is set after every value that reads it.
const statementsOf = (fragments: Fragments) => {
  const { returning, expiry, find, greatest, join, later, micros, now, padded } = fragments
  const queue = (text: string): string => fragments.hasQueue ? text : ""
  const at = "namespace = :namespace AND name = :key"
  // No owner id encodes to this, so the statements of plain locks never renew, release or break it.
  const isShared = `owner_id = '${shared}'`
  const isDead = `${find}(${join("dead", "dead_before")}, :marker) > 0`
  const until = padded(`${micros} + #ttl * 1000`)
  const prolong = `expires_at = ${greatest}(${expiry}, ${later})`
  const start = `${find}(parts, :head)`
  const ownUntil = `substr(parts, ${start} + length(:head), ${width})`
  const turnFor = (millis: number): string => `${now} + interval '${millis} milliseconds'`
  const isFirst = `(queue = '' OR ${Postgres.first} = :owner)`
  const wakeFirst = Postgres.notify("queue", "{notifies}")

  /** The lock is free when its last entry has gone. */
  const removal = (list: string, condition: string): string => `UPDATE {table} AS l SET
  owner_id = CASE WHEN ${list} = '' THEN NULL ELSE owner_id END,
  expires_at = CASE WHEN ${list} = '' THEN ${now} ELSE expires_at END,${
    queue(`\n  turn_until = CASE WHEN ${list} = '' THEN ${turnFor(turnDuration)} ELSE turn_until END,`)
  }
  parts = ${list}
WHERE ${at} AND ${isShared} AND ${condition}${returning}${queue(`, ${wakeFirst}`)}`

  return {
    // Always returns one row.
    read: `SELECT ${fragments.read}, parts, kept, ${isDead} AS is_dead, ${padded(micros)} AS now
FROM (SELECT 1 AS one) o LEFT JOIN {table} l ON ${at}`,

    insert: fragments.insert,

    // Every grant changes the token, so while the token is unchanged, the list has no entry that was not counted.
    // `#joins` is 1 if the read counted the list. Otherwise the lock must be free, and leftover entries are dropped. On
    // PostgreSQL, the first part waits for the previous holder's guarded transaction, as a plain grant does.
    grant: `${
      queue(`WITH bound AS MATERIALIZED (
  SELECT set_config('lock_timeout', :lockWait, true), ${Postgres.durably}
), locked AS MATERIALIZED (
  SELECT 1 FROM {table} l, bound WHERE ${at} AND #joins = 0 FOR UPDATE OF l
)
`)
    }UPDATE {table} AS l SET
  parts = ${join(`CASE WHEN #joins = 1 AND ${isShared} THEN parts ELSE '' END`, ":head", until, ":tail")},
  acquired_at = CASE WHEN #joins = 1 AND ${isShared} THEN acquired_at ELSE ${now} END,
  kept = CASE WHEN ${find}(kept, :own) = 1 THEN '' ELSE kept END,${
    queue(`
  queue = CASE WHEN ${isFirst} OR owner_id <> '${shared}' THEN replace(queue, :marker, '') ELSE '' END,
  turn_until = ${turnFor(reservedFor)},`)
  }
  ${prolong}, owner_id = '${shared}', token = #token, draining = false, metadata = '{}'${
    queue("\nFROM bound, (SELECT count(*) FROM locked) c")
  }
WHERE ${at} AND token = #seen AND NOT (${isDead})
  AND ((#joins = 1 AND ${isShared}) OR owner_id IS NULL OR expires_at <= ${now})${
    queue(` AND (${isFirst} OR turn_until <= ${now})`)
  }${returning}${queue(`, ${wakeFirst}`)}`,

    renew: `UPDATE {table} AS l SET ${prolong},
  parts = replace(parts, ${join(":head", ownUntil)}, ${join(":head", `${greatest}(${ownUntil}, ${until})`)})
WHERE ${at} AND ${isShared} AND expires_at > ${now} AND ${start} > 0 AND ${ownUntil} > ${padded(micros)}${returning}`,

    drop: removal(
      `replace(parts, substr(parts, ${start}, ${find}(substr(parts, ${start} + 1), '|') + 1), '')`,
      `${start} > 0`
    ),

    // An entry that was renewed since the read has a different text, and stays. The read may have come from a replica,
    // so the primary's own clock decides whether `#latest` has passed.
    sweep: removal(
      Array.from({ length: sweptAtOnce }).reduce<string>((list, _, n) => `replace(${list}, :over${n}, '')`, "parts"),
      `#latest <= ${micros}`
    ),

    drain: `UPDATE {table} AS l SET parts = replace(parts, :head, :drained)
WHERE ${at} AND ${isShared} AND ${start} > 0${returning}`,

    reserve: `UPDATE {table} AS l SET kept = :kept WHERE ${at}`,
    unreserve: `UPDATE {table} AS l SET kept = '' WHERE ${at} AND ${find}(kept, :own) = 1`,

    // These two are for PostgreSQL's queue. The next waiter keeps its turn as long as it keeps asking.
    enqueue: `UPDATE {table} AS l SET turn_until = CASE WHEN ${isFirst} THEN ${
      turnFor(reservedFor)
    } ELSE turn_until END,
  queue = CASE WHEN strpos(queue, :marker) > 0 THEN queue ELSE queue || :marker END
WHERE ${at} AND NOT (${isDead}) RETURNING ${Postgres.first} AS first`,
    wakeNext: `SELECT ${wakeFirst} FROM {table} l WHERE ${at} AND ${isShared}`
  }
}
