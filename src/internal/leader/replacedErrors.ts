/**
 * If a term ends while the work of `whileLeader` is cleaning up after an error, the caller gets `LockLost` in place of
 * that error. This always happens if a finalizer calls `stepDown`, so the error is logged.
 */
import * as Cause from "effect/Cause"
import * as Effect from "effect/Effect"
import { LockLost } from "../../LockError.ts"
import { logWarning } from "../common/telemetry/log.ts"

/** Logs the typed errors with which `work` ends after its term. Its defects are reported by `runUntilStopped`. */
export const logReplacedErrors = <A, E, R>(
  work: Effect.Effect<A, E, R>,
  key: string,
  hasTermEnded: () => boolean
): Effect.Effect<A, E, R> =>
  Effect.onError(work, ({ reasons }) => {
    const own = reasons.filter((reason) => Cause.isFailReason(reason) && !(reason.error instanceof LockLost))
    if (own.length === 0 || !hasTermEnded()) return Effect.void
    const log = logWarning(
      `the work of leader ${JSON.stringify(key)} failed while it was being stopped`,
      Cause.fromReasons(own)
    )
    return Effect.annotateLogs(log, "effect_lock.key", key)
  })
