/**
 * Retries operations while another connection is writing to the SQLite file.
 *
 * The drivers' own wait blocks the event loop, so a writer in this process could not finish meanwhile. Our statements
 * therefore fail at once on a locked file (see `rowsWithoutWaiting` in `client.ts`), and are retried here.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Random from "effect/Random"
import { monotonic } from "../../Lease.ts"
import { type Failure, isLockTimeout } from "./errors.ts"
import { lockWait, type Operations } from "./operations.ts"

/** Retries each operation while the database is locked, within its budget. */
export const withBusyRetries = (operations: Operations): Operations => ({
  tryAcquire: (request) => retryWhileLocked(operations.tryAcquire(request), lockWait(request.budget)),
  renew: (request) => retryWhileLocked(operations.renew(request), lockWait(request.budget)),
  release: (request) => retryWhileLocked(operations.release(request), lockWait(request.budget)),
  replaceHolder: (request) => retryWhileLocked(operations.replaceHolder(request), lockWait(request.budget)),
  // The lock core does not retry `inspect`, `status` or `break`, so they wait longer here.
  inspect: (request) => retryWhileLocked(operations.inspect(request), Duration.toMillis(request.budget) / 2),
  status: (request) => retryWhileLocked(operations.status(request), Duration.toMillis(request.budget) / 2),
  break: (request) => retryWhileLocked(operations.break(request), Duration.toMillis(request.budget) / 2),
  page: operations.page
})

/** Retries an operation for `millis` while the database is locked. */
// This avoids `Effect.retry` for speed: that would set up a schedule for every operation, though few need a retry.
export const retryWhileLocked = <A>(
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
