/**
 * Proves inside the caller's transaction that a lease is held, and keeps others from the lock until the transaction
 * ends.
 *
 * On Postgres and MySQL, the guard locks the row against a grant; see `postgresStatements.ts`. On SQLite, a writing
 * transaction has the whole database to itself.
 */
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import type { SqlClient } from "effect/sql/SqlClient"
import type { SqlError } from "effect/sql/SqlError"
import type { Lease } from "../../../Lease.ts"
import { LockBackend } from "../../../LockBackend.ts"
import { LockLost } from "../../../LockError.ts"
import { type Dialect, isInTransaction, lockingNow, type Row } from "./client.ts"
import { ownerOf, sqliteNow, textOf, tokensPerGrant } from "./record.ts"

/** A lease, or the fields that identify it. */
export type Guarded = Pick<Lease, "key" | "ownerId" | "fencingToken"> & Partial<Pick<Lease, "state" | "guard">>

/** Where the lock is, and how many milliseconds its transaction may be idle (0: no limit). */
export interface Location {
  readonly dialect: Dialect
  /** Quoted. */
  readonly table: string
  readonly namespace: string
  readonly idleLimit: number | undefined
}

/** Fails unless the lease is held, and keeps others from it until the transaction ends. */
export const assertHeld = (
  sql: SqlClient,
  location: Location,
  lease: Guarded
): Effect.Effect<void, LockLost | SqlError> =>
  Effect.flatMap(isInTransaction(sql), (isInside) =>
    isInside
      ? Effect.andThen(preventHandOver(lease), check(sql, location, lease, true))
      : Effect.die(new Error("assertHeld must run inside a transaction of the SqlClient in its context")))

/** Runs `self` in a transaction which commits only if the lease is held until then. */
export const fenced = <A, E, R>(
  sql: SqlClient,
  location: Location,
  lease: Guarded,
  self: Effect.Effect<A, E, R>
): Effect.Effect<A, E | LockLost | SqlError, R> =>
  Effect.andThen(
    preventHandOver(lease),
    sql.withTransaction(
      location.dialect === "mysql"
        // On MySQL the row lock blocks renewals too, so it comes last. The first check only saves work.
        ? check(sql, location, lease, false).pipe(
          Effect.andThen(self),
          Effect.tap(() => check(sql, location, lease, true))
        )
        : Effect.andThen(check(sql, location, lease, true), self)
    )
  )

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/**
 * A hand-over keeps the same row, so the next caller would not wait for the transaction. A lease that guards a
 * transaction therefore goes back to the database when it ends.
 */
const preventHandOver = (lease: Guarded): Effect.Effect<void, LockLost> => {
  const { key, ownerId, state } = lease
  if (state === undefined) return Effect.void
  return Effect.flatMap(state, (now) => {
    if (now === "Released") return Effect.fail(new LockLost({ key, ownerId, reason: "Released" }))
    const handOver = LockBackend.handOverOf(lease)
    if (handOver !== undefined) handOver.mayHandOver = false
    return Effect.void
  })
}

const check = (
  sql: SqlClient,
  location: Location,
  lease: Guarded,
  locks: boolean
): Effect.Effect<void, LockLost | SqlError> => {
  const { fencingToken, key, ownerId } = lease
  const token = String(Option.getOrElse(fencingToken, () => -1n))
  const where = [location.namespace, key, ownerOf(ownerId), token]
  const statement = {
    pg: () => sql.unsafe<Row>(postgres(location.table), [...where, location.idleLimit ?? null]).withoutTransform,
    mysql: () => {
      const [namespace, name, owner] = where.map((text) => Buffer.from(text, "utf8"))
      const params = [owner, token, token, owner, namespace, name]
      // Under SERIALIZABLE it always locks.
      return lockingNow(sql, mysql(location.table) + (locks ? " LOCK IN SHARE MODE" : ""), params)
    },
    sqlite: () => sql.unsafe<Row>(sqlite(location.table), where).withoutTransform
  }[location.dialect]()
  return Effect.flatMap(statement, ([row]) => {
    const verdict = textOf(row?.["verdict"])
    if (verdict === "Held") return Effect.void
    if (verdict === "Taken" || verdict === "Expired") {
      return Effect.fail(new LockLost({ key, ownerId, reason: verdict }))
    }
    const detail = `this transaction finds no such lease in the table ${location.table}, namespace ${
      JSON.stringify(location.namespace)
    }: it was released or broken, or the lock is stored elsewhere`
    return Effect.fail(new LockLost({ key, ownerId, reason: "Gone", detail }))
  })
}

// The same reasons that a renewal gives.
const verdict = (
  isOurs: string,
  isAnothers: string,
  isLive: string
): string => `CASE WHEN ${isOurs} THEN CASE WHEN ${isLive} THEN 'Held' ELSE 'Expired' END
  WHEN ${isAnothers} AND ${isLive} THEN 'Taken' ELSE 'Gone' END AS verdict`

const isOfGrant = (token: string, first: string): string =>
  `${token} >= ${first} AND ${token} < ${first} + ${tokensPerGrant}`

// A paused process would block the lock for everybody. So the transaction may be idle for the rest of the lease, and at
// least 30 seconds, unless the session's own limit is shorter.
const idleLimit = `coalesce($5::float8, greatest(30000, extract(epoch FROM l.expires_at - clock_timestamp()) * 1000))`
const idleLimitNow = `extract(epoch FROM current_setting('idle_in_transaction_session_timeout')::interval) * 1000`

const postgres = (table: string): string => `SELECT ${
  verdict(
    `l.owner_id = $3::text AND ${isOfGrant("$4::bigint", "l.token")}`,
    "l.owner_id <> $3::text",
    "l.expires_at > clock_timestamp()"
  )
},
  CASE WHEN ${idleLimit} > 0 AND (${idleLimitNow} = 0 OR ${idleLimitNow} > ${idleLimit})
  THEN set_config('idle_in_transaction_session_timeout', ceil(${idleLimit})::bigint::text, true) END
FROM ${table} l WHERE l.namespace = $1::text AND l.name = $2::text FOR KEY SHARE`

const mysql = (
  table: string
): string => `SELECT ${
  verdict(`owner_id = ? AND ${isOfGrant("?", "token")}`, "owner_id <> ?", "expires_at > UTC_TIMESTAMP(6)")
}
FROM ${table} WHERE namespace = ? AND name = ?`

const sqlite = (table: string): string => `SELECT ${
  verdict(
    `owner_id = ?3 AND ${isOfGrant("CAST(?4 AS INTEGER)", "token")}`,
    "owner_id <> ?3",
    `expires_at > ${sqliteNow}`
  )
}
FROM ${table} WHERE namespace = ?1 AND name = ?2`
