/**
 * The statements for MySQL 8.0 and MariaDB 10.6, or newer.
 *
 * Names are sent as bytes, so that no session's character set alters them. Every UPDATE must change a value: a client
 * that counts changed rows instead of matched rows would otherwise report a live lease as gone.
 */
import * as Effect from "effect/Effect"
import type { SqlClient } from "effect/sql/SqlClient"
import { marked } from "../../internal/contract/reasonMarks.ts"
import { Misconfigured } from "../../LockError.ts"
import { type Failure, isDuplicate, isLockTimeout, readOnly } from "./errors.ts"
import { pageSize } from "./operations.ts"
import { optionalReservationViewOf } from "./parts/reservationView.ts"
import { changes, type Row, rows } from "./pool/client.ts"
import type { Snapshot, Store } from "./readThenWrite.ts"
import {
  holderOf,
  malformedRow,
  maxTombstoneBytes,
  parseRow,
  textOf,
  tokensPerGrant,
  tombstoneRotationMillis
} from "./table/row.ts"

interface MysqlSnapshot extends Snapshot {
  /** The database's clock in microseconds, which is the lowest value for a new token. */
  readonly now: bigint
}

/** Creates the store for exclusive locks on MySQL. `table` must already be quoted for SQL. */
export const make = (sql: SqlClient, namespace: string, table: string): Store<MysqlSnapshot> => {
  const statements = statementsOf(table)
  const send = rows(sql)
  const change = changes(sql)
  const tryUpdate = (text: string, params: ReadonlyArray<unknown>): Effect.Effect<boolean, Failure> =>
    Effect.map(change(text, params), (count) => count > 0)
  const namespaceBytes = bytes(namespace)
  return {
    read: (key, marker) =>
      Effect.flatMap(
        send(statements.read, [bytes(marker), bytes(marker), namespaceBytes, bytes(key)]),
        ([row]) => row === undefined ? Effect.fail(malformedRow) : Effect.andThen(checkSession(row), snapshotOf(row))
      ),
    take: ({ key, marker, metadata, owner, ttl }, { now, lockRow }) => {
      const written = [bytes(owner), ttl * 1000, bytes(metadata)]
      if (lockRow === undefined) {
        return Effect.matchEffect(change(statements.insert, [namespaceBytes, bytes(key), String(now), ...written]), {
          onFailure: (failure) => isDuplicate(failure) ? Effect.undefined : Effect.fail(failure),
          onSuccess: () => Effect.succeed(now)
        })
      }
      const next = lockRow.token + BigInt(tokensPerGrant)
      const token = next < now ? now : next
      const where = [namespaceBytes, bytes(key), String(lockRow.token), bytes(marker), bytes(marker)]
      return Effect.map(
        tryUpdate(statements.take, [String(token), ...written, ...where]),
        (isTaken) => isTaken ? token : undefined
      )
    },
    isGuarded: (key) =>
      Effect.matchEffect(send(statements.lock, [namespaceBytes, bytes(key)]), {
        onFailure: (failure) => isLockTimeout(failure) ? Effect.succeed(true) : Effect.fail(failure),
        onSuccess: () => Effect.succeed(false)
      }),
    retake: ({ key, marker, metadata, owner, ttl }, token) =>
      tryUpdate(statements.retake, [
        ttl * 1000,
        bytes(metadata),
        namespaceBytes,
        bytes(key),
        bytes(owner),
        token,
        bytes(marker),
        bytes(marker)
      ]),
    renew: (key, owner, token, ttl) =>
      tryUpdate(statements.renew, [ttl * 1000, namespaceBytes, bytes(key), bytes(owner), token]),
    release: (key, owner, token) =>
      tryUpdate(statements.release, [namespaceBytes, bytes(key), bytes(owner), token, token]),
    startCooldown: (key, owner, token, cooldownOwner, millis) =>
      tryUpdate(statements.startCooldown, [
        bytes(cooldownOwner),
        millis * 1000,
        bytes(cooldownOwner),
        namespaceBytes,
        bytes(key),
        bytes(owner),
        bytes(cooldownOwner),
        token
      ]),
    addTombstone: (key, marker) => change(statements.addTombstone, [namespaceBytes, bytes(key), bytes(marker)]),
    drain: (key, owner) => tryUpdate(statements.drain, [namespaceBytes, bytes(key), bytes(owner)]),
    free: (key, owner) => tryUpdate(statements.free, [namespaceBytes, bytes(key), bytes(owner)]),
    page: (prefix, after) => {
      const start = bytes(prefix)
      return Effect.flatMap(
        send(statements.page, [namespaceBytes, start, bytes(after), start.length, start, pageSize]),
        Effect.forEach((row) =>
          Effect.map(parseRow(row), (lockRow) => ({ key: textOf(row["name"]), holders: [holderOf(lockRow)] }))
        )
      )
    }
  }
}

/** Encodes text as UTF-8 in a `Buffer`, the only type that the driver accepts for bytes. */
export const bytes = (text: string): Buffer => Buffer.from(text, "utf8")

/** Fails if the row's `sessionColumns` show that autocommit is off, or that the server is read-only. */
export const checkSession = (row: Row): Effect.Effect<void, Failure> => {
  if (Number(row["autocommit"]) !== 1) return Effect.fail(neverCommits)
  // `read_only` is 0 on a writable server, or OFF since MariaDB 12.
  return /^(0|OFF)?$/i.test(textOf(row["read_only"])) ? Effect.void : Effect.fail(marked(readOnly(), "readOnly"))
}

const snapshotOf = (row: Row): Effect.Effect<MysqlSnapshot, Failure> => {
  const now = textOf(row["now"])
  if (!/^\d{1,19}$/.test(now)) return Effect.fail(malformedRow)
  const isMissing = row["token"] === null
  return Effect.map(isMissing ? Effect.undefined : parseRow(row), (lockRow) => ({
    lockRow,
    hasTombstone: Number(row["is_dead"]) !== 0,
    reservationView: optionalReservationViewOf(row, lockRow),
    now: BigInt(now)
  }))
}

const neverCommits = new Misconfigured({
  detail: "this client's sessions have autocommit off, so locks would never be committed: turn it on",
  outcome: "none"
})

const now = "UTC_TIMESTAMP(6)"
const fromNow = `${now} + INTERVAL ? MICROSECOND`
// The extra microsecond makes an UPDATE count the row as changed, even if its other values stay the same.
const changedExpiry = "expires_at + INTERVAL 1 MICROSECOND"
const extendedExpiry = `GREATEST(${changedExpiry}, ${fromNow})`
const matchesKey = "namespace = ? AND name = ?"
const isRotationDue = `dead_since < ${now} - INTERVAL ${tombstoneRotationMillis * 1000} MICROSECOND`
/** The columns that `checkSession` takes. */
export const sessionColumns = "@@autocommit AS autocommit, @@read_only AS read_only"
/** The columns that `parseRow` takes. */
export const holderColumns = `owner_id AS owner, CAST(token AS CHAR) AS token, draining, metadata,
  TIMESTAMPDIFF(MICROSECOND, ${now}, expires_at) / 1000 AS remaining,
  TIMESTAMPDIFF(MICROSECOND, '1970-01-01', acquired_at) / 1000 AS since`

const statementsOf = (table: string) => ({
  // Always returns one row. An older table lacks the reservation column `kept`; the name then resolves to `o.kept`,
  // which is NULL.
  read: `SELECT ${holderColumns}, INSTR(dead, ?) > 0 OR INSTR(dead_before, ?) > 0 AS is_dead,
  TIMESTAMPDIFF(MICROSECOND, '1970-01-01', ${now}) AS now, ${sessionColumns},
  (SELECT kept FROM ${table} k WHERE k.namespace = l.namespace AND k.name = l.name) AS kept
FROM (SELECT NULL AS kept) o LEFT JOIN ${table} l ON ${matchesKey}`,
  // This avoids INSERT IGNORE, which would silently truncate values that are too long.
  insert: `INSERT INTO ${table}
  (namespace, name, token, owner_id, expires_at, metadata, acquired_at, draining, dead, dead_before, dead_since)
VALUES (?, ?, ?, ?, ${fromNow}, ?, ${now}, 0, '', '', '1970-01-01')`,
  take: `UPDATE ${table}
SET token = ?, owner_id = ?, expires_at = ${fromNow}, metadata = ?, acquired_at = ${now}, draining = 0
WHERE ${matchesKey} AND token = ? AND (owner_id IS NULL OR expires_at <= ${now}) AND INSTR(dead, ?) = 0 AND INSTR(dead_before, ?) = 0`,
  lock: `SELECT 1 FROM ${table} WHERE ${matchesKey} FOR UPDATE NOWAIT`,
  retake: `UPDATE ${table} SET expires_at = ${extendedExpiry}, metadata = ?
WHERE ${matchesKey} AND owner_id = ? AND token = ? AND draining = 0 AND expires_at > ${now}
  AND INSTR(dead, ?) = 0 AND INSTR(dead_before, ?) = 0`,
  renew: `UPDATE ${table} SET expires_at = ${extendedExpiry}
WHERE ${matchesKey} AND owner_id = ? AND token = ? AND draining = 0 AND expires_at > ${now}`,
  release: `UPDATE ${table} SET owner_id = NULL, expires_at = ${now}, draining = 0
WHERE ${matchesKey} AND owner_id = ? AND (? IS NULL OR token = ?)`,
  // MySQL assigns from left to right, so the expression for `expires_at` still reads the old `owner_id`.
  startCooldown: `UPDATE ${table}
SET expires_at = IF(owner_id = ?, ${changedExpiry}, ${fromNow}), owner_id = ?, draining = 1
WHERE ${matchesKey} AND owner_id IN (?, ?) AND token = ? AND expires_at > ${now}`,
  // MySQL assigns from left to right. `dead_since` comes last, because the other two assignments need its old value.
  addTombstone: `INSERT INTO ${table}
  (namespace, name, token, owner_id, expires_at, acquired_at, draining, metadata, dead, dead_before, dead_since)
VALUES (?, ?, 0, NULL, ${now}, ${now}, 0, '{}', ?, '', ${now})
ON DUPLICATE KEY UPDATE dead_before = IF(${isRotationDue}, dead, dead_before),
  dead = RIGHT(CONCAT(IF(${isRotationDue}, '', dead), VALUES(dead)), ${maxTombstoneBytes}), dead_since = IF(${isRotationDue}, ${now}, dead_since)`,
  drain: `UPDATE ${table} SET draining = 1, expires_at = ${changedExpiry}
WHERE ${matchesKey} AND owner_id = ? AND expires_at > ${now}`,
  free: `UPDATE ${table} SET owner_id = NULL, expires_at = ${now}, draining = 0
WHERE ${matchesKey} AND owner_id = ? AND expires_at > ${now}`,
  page: `SELECT name, ${holderColumns} FROM ${table}
WHERE namespace = ? AND name >= ? AND name > ? AND LEFT(name, ?) = ? AND owner_id IS NOT NULL AND expires_at > ${now}
ORDER BY name LIMIT ?`
})
