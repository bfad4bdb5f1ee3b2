/**
 * The statements for SQLite 3.35 or newer.
 *
 * Times are milliseconds. A write fails at once if the database is locked; `sqliteBusyRetry.ts` retries it.
 */
import * as Effect from "effect/Effect"
import * as Record from "effect/Record"
import type { Failure } from "./errors.ts"
import { compile, type Values } from "./namedParameters.ts"
import { pageSize } from "./operations.ts"
import { optionalReservationViewOf } from "./parts/reservationView.ts"
import type { Row, Send } from "./pool/client.ts"
import type { Snapshot, Store } from "./readThenWrite.ts"
import {
  holderOf,
  maxTombstoneBytes,
  parseRow,
  sqliteNow as now,
  textOf,
  tokensPerGrant,
  tombstoneRotationMillis
} from "./table/row.ts"

/** Makes the reads and writes for exclusive locks on SQLite. `table` must already be quoted for SQL. */
export const make = (send: Send, namespace: string, table: string): Store<Snapshot> => {
  const compiled = Record.map(statements, (statement) => compile("sqlite", statement, table))
  const run = (name: keyof typeof statements, values: Values): Effect.Effect<ReadonlyArray<Row>, Failure> =>
    send(compiled[name].text, compiled[name].paramsOf({ namespace, ...values }))
  const tryUpdate = (name: keyof typeof statements, values: Values): Effect.Effect<boolean, Failure> =>
    Effect.map(run(name, values), (rows) => rows.length > 0)
  return {
    read: (key, tombstone) => Effect.flatMap(run("read", { key, tombstone }), ([row]) => snapshotOf(row)),
    take: (terms) =>
      Effect.map(run("take", { ...terms }), ([row]) => row === undefined ? undefined : BigInt(textOf(row["token"]))),
    retake: (terms) => tryUpdate("retake", { ...terms }),
    renew: (key, owner, token, ttl) => tryUpdate("renew", { key, owner, token, ttl }),
    release: (key, owner, token) => tryUpdate("release", { key, owner, token: token ?? "" }),
    startCooldown: (key, owner, token, cooldownOwner, millis) =>
      tryUpdate("startCooldown", { key, owner, token, cooldownOwner, millis }),
    replace: (terms, previousOwner) => tryUpdate("replace", { ...terms, previousOwner }),
    addTombstone: (key, tombstone) => run("addTombstone", { key, tombstone }),
    drain: (key, owner) => tryUpdate("drain", { key, owner }),
    free: (key, owner) => tryUpdate("free", { key, owner }),
    page: (prefix, after) =>
      Effect.flatMap(
        run("page", { prefix, after }),
        Effect.forEach((row) =>
          Effect.map(parseRow(row), (lockRow) => ({ key: textOf(row["name"]), holders: [holderOf(lockRow)] }))
        )
      )
  }
}

const snapshotOf = (row: Row | undefined): Effect.Effect<Snapshot, Failure> =>
  row === undefined
    ? Effect.succeed({ lockRow: undefined, hasTombstone: false, reservationView: undefined })
    : Effect.map(parseRow(row), (lockRow) => ({
      lockRow,
      hasTombstone: Number(row["is_dead"]) !== 0,
      reservationView: optionalReservationViewOf(row, lockRow)
    }))

const matchesKey = "namespace = :namespace AND name = :key"
const isRotationDue = `l.dead_since < ${now} - ${tombstoneRotationMillis}`
/** The columns that `parseRow` takes. */
export const holderColumns = `owner_id AS owner, CAST(token AS TEXT) AS token, draining, metadata,
  expires_at - ${now} AS remaining, acquired_at AS since`

// `:tombstone` is the owner id as it appears in the tombstone lists.
const statements = {
  // The subquery `o` supplies NULL for the column `kept` if an older table lacks it.
  read: `SELECT ${holderColumns}, instr(dead || dead_before, :tombstone) > 0 AS is_dead,
  CAST(${now} * 1000 AS TEXT) AS now, (SELECT kept FROM {table} WHERE ${matchesKey}) AS kept
FROM (SELECT NULL AS kept) o, {table} WHERE ${matchesKey}`,
  take: `INSERT INTO {table} AS l (namespace, name, token, owner_id, expires_at, acquired_at, metadata)
VALUES (:namespace, :key, ${now} * 1000, :owner, ${now} + #ttl, ${now}, :metadata)
ON CONFLICT (namespace, name) DO UPDATE SET token = max(l.token + ${tokensPerGrant}, excluded.token), owner_id = excluded.owner_id,
  expires_at = excluded.expires_at, acquired_at = excluded.acquired_at, draining = 0, metadata = excluded.metadata
WHERE (l.owner_id IS NULL OR l.expires_at <= ${now}) AND instr(l.dead || l.dead_before, :tombstone) = 0
RETURNING CAST(token AS TEXT) AS token`,
  retake: `UPDATE {table} SET expires_at = max(expires_at, ${now} + #ttl), metadata = :metadata
WHERE ${matchesKey} AND owner_id = :owner AND draining = 0 AND expires_at > ${now} AND instr(dead || dead_before, :tombstone) = 0 RETURNING 1`,
  renew: `UPDATE {table} SET expires_at = max(expires_at, ${now} + #ttl)
WHERE ${matchesKey} AND owner_id = :owner AND token = #token AND draining = 0 AND expires_at > ${now} RETURNING 1`,
  // The token is empty if the attempt got no answer.
  release: `UPDATE {table} SET owner_id = NULL, expires_at = ${now}, draining = 0
WHERE ${matchesKey} AND owner_id = :owner AND (:token = '' OR token = #token) RETURNING 1`,
  // `:cooldownOwner` is the placeholder owner that holds the lock during the cooldown.
  startCooldown:
    `UPDATE {table} SET expires_at = CASE owner_id WHEN :cooldownOwner THEN expires_at ELSE ${now} + #millis END,
  owner_id = :cooldownOwner, draining = 1
WHERE ${matchesKey} AND owner_id IN (:owner, :cooldownOwner) AND token = #token AND expires_at > ${now} RETURNING 1`,
  replace: `UPDATE {table} SET token = max(token + ${tokensPerGrant}, ${now} * 1000), owner_id = :owner,
  expires_at = ${now} + #ttl, acquired_at = ${now}, draining = 1, metadata = :metadata
WHERE ${matchesKey} AND owner_id IN (:previousOwner, :owner) AND expires_at > ${now} RETURNING 1`,
  addTombstone: `INSERT INTO {table} AS l (namespace, name, token, owner_id, expires_at, acquired_at, dead, dead_since)
VALUES (:namespace, :key, 0, NULL, ${now}, ${now}, :tombstone, ${now})
ON CONFLICT (namespace, name) DO UPDATE SET
  dead = substr(CASE WHEN ${isRotationDue} THEN '' ELSE l.dead END || :tombstone, -${maxTombstoneBytes}),
  dead_before = CASE WHEN ${isRotationDue} THEN l.dead ELSE l.dead_before END,
  dead_since = CASE WHEN ${isRotationDue} THEN ${now} ELSE l.dead_since END`,
  drain:
    `UPDATE {table} SET draining = 1 WHERE ${matchesKey} AND owner_id = :owner AND expires_at > ${now} RETURNING 1`,
  free: `UPDATE {table} SET owner_id = NULL, expires_at = ${now}, draining = 0
WHERE ${matchesKey} AND owner_id = :owner AND expires_at > ${now} RETURNING 1`,
  // `:after` is the last name of the previous page.
  page: `SELECT name, ${holderColumns} FROM {table}
WHERE namespace = :namespace AND name >= :prefix AND name > :after AND substr(name, 1, length(:prefix)) = :prefix
  AND owner_id IS NOT NULL AND expires_at > ${now}
ORDER BY name LIMIT ${pageSize}`
}
