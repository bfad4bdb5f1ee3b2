/**
 * Waits for a locked row without occupying a pooled connection. A killed process's statement can keep a row locked for
 * minutes, and a few waiters would take the whole pool from the application.
 *
 * A waiter stays in the database's queue for a second, and then polls. Every ten seconds or so it queues again, because
 * a poll never finds a row free that passes straight from one transaction to the next.
 */
import * as Effect from "effect/Effect"
import * as Random from "effect/Random"
import type { SqlClient } from "effect/sql/SqlClient"
import { isSqlError, type SqlError } from "effect/sql/SqlError"
import type { Fragment } from "effect/sql/Statement"
import { sleepInRealTime } from "../../../internal/common/time/testClock.ts"
import { isLockTimeout } from "../errors.ts"
import { dialectOf, hasOneConnection, isInTransaction } from "../pool/client.ts"
import { withTypedTransaction } from "./failedRollback.ts"

/**
 * Runs `work`, which locks a row, in a transaction, and starts it again if it is blocked. `selectRow` selects that row.
 * In the caller's transaction, which has its connection anyway, `work` simply waits.
 */
export const whenRowIsFree = Effect.fnUntraced(function*<A, E>(
  sql: SqlClient,
  selectRow: Fragment,
  work: Effect.Effect<A, E>
): Effect.fn.Return<A, E | SqlError> {
  if (hasOneConnection(sql) || (yield* isInTransaction(sql))) return yield* withTypedTransaction(sql, work)
  const queue = withTypedTransaction(sql, withShortWait(sql, work))
  // A poll fails at once with a lock timeout if the row is locked, and otherwise runs `work`.
  const poll = dialectOf(sql) === "pg"
    // PostgreSQL tries `work` itself, because a SELECT would not see a row whose insert is still uncommitted.
    ? withTypedTransaction(sql, Effect.andThen(sql.unsafe("SET LOCAL lock_timeout = '1ms'").unprepared, work))
    // MySQL probes the row first. The probe's transaction releases its row lock even if autocommit is off.
    : Effect.andThen(withTypedTransaction(sql, sql`${selectRow} FOR UPDATE NOWAIT`), queue)
  for (let attempts = 0;; attempts++) {
    const result = yield* Effect.result(attempts % 20 === 0 ? queue : poll)
    if (result._tag === "Success") return result.success
    if (!isSqlError(result.failure) || !isLockTimeout(result.failure)) return yield* Effect.fail(result.failure)
    // Sleep in real time: under a TestClock that nobody advances, Effect.sleep would never reach the next poll.
    yield* sleepInRealTime(yield* Random.nextBetween(200, 800))
  }
})

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

// MySQL can't wait for less than a second, and has no setting that ends with the transaction.
const withShortWait = <A, E>(sql: SqlClient, work: Effect.Effect<A, E>): Effect.Effect<A, E | SqlError> => {
  const run = (text: string) => sql.unsafe(text).unprepared
  return dialectOf(sql) === "pg"
    ? Effect.andThen(run("SET LOCAL lock_timeout = '1s'"), work)
    : Effect.acquireUseRelease(
      run("SET @effect_lock_row_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = 1"),
      () => work,
      () => Effect.ignore(run("SET innodb_lock_wait_timeout = @effect_lock_row_wait"))
    )
}
