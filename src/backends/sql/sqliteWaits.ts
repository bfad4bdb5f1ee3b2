/**
 * Waits for another writer of a SQLite file. The drivers wait synchronously, which blocks timers, requests, and even
 * the transaction of this process that they are waiting for. So a lock's statement fails at once instead, and is
 * retried.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Random from "effect/Random"
import type { SqlClient } from "effect/sql/SqlClient"
import type { SqlError } from "effect/sql/SqlError"
import { monotonic } from "../../Lease.ts"
import { type Failure, isLockTimeout } from "./errors.ts"
import { lockWait, type Operations } from "./operations.ts"

type Rows = ReadonlyArray<Readonly<Record<string, unknown>>>

/** Runs a statement that fails at once if the database is locked, then restores the client's `busy_timeout`. */
export const withoutWaiting = (
  sql: SqlClient,
  text: string,
  params: ReadonlyArray<unknown>
): Effect.Effect<Rows, SqlError> =>
  !canSetBusyTimeout(sql) ?
    sql.unsafe<Rows[number]>(text, params) :
    Effect.scoped(Effect.flatMap(sql.reserve, (connection) => {
      const pragma = (text: string) => connection.executeUnprepared(`PRAGMA busy_timeout${text}`, [], undefined)
      const statement = connection.execute(text, params, undefined)
      return Effect.flatMap(pragma(""), ([row]) => {
        const millis = Number(row?.timeout)
        return millis > 0
          ? Effect.acquireUseRelease(pragma(" = 0"), () => statement, () => Effect.orDie(pragma(` = ${millis}`)))
          : statement
      })
    }))

/** Retries each operation while the database is locked, within its budget. */
export const withRetries = (operations: Operations): Operations => ({
  tryAcquire: (request) => retryWhileLocked(operations.tryAcquire(request), lockWait(request.budget)),
  renew: (request) => retryWhileLocked(operations.renew(request), lockWait(request.budget)),
  release: (request) => retryWhileLocked(operations.release(request), lockWait(request.budget)),
  // The core does not retry these three.
  inspect: (request) => retryWhileLocked(operations.inspect(request), Duration.toMillis(request.budget) / 2),
  status: (request) => retryWhileLocked(operations.status(request), Duration.toMillis(request.budget) / 2),
  break: (request) => retryWhileLocked(operations.break(request), Duration.toMillis(request.budget) / 2),
  page: operations.page
})

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

// SQLite applies this PRAGMA when it is prepared. Bun's client caches prepared statements, so it would work only once.
const canSetBusyTimeout = (sql: SqlClient): boolean => "~@effect/sql-sqlite-node/SqliteClient" in sql

// `Effect.retry` would build and start a schedule for every operation, though few meet a locked database.
const retryWhileLocked = <A>(
  operation: Effect.Effect<A, Failure>,
  millis: number,
  lockedSince?: number
): Effect.Effect<A, Failure> =>
  Effect.catchIf(operation, isLockTimeout, (failure) =>
    Effect.flatMap(monotonic, (now) => {
      const since = lockedSince ?? now
      return now - since > millis
        ? Effect.fail(failure)
        : Effect.andThen(pause, retryWhileLocked(operation, millis, since))
    }))

const pause = Effect.flatMap(Random.nextBetween(16, 24), (millis) => Effect.sleep(millis))
