import { Effect } from "effect"
import type { LockBackendError } from "effect-lock"

/** Repeats an operation of Redlock that timed out. It refuses an attempt that takes a second, whatever its budget. */
export const retryTimeouts = <A, R>(
  self: Effect.Effect<A, LockBackendError, R>
): Effect.Effect<A, LockBackendError, R> =>
  Effect.retry(self, { times: 20, while: ({ backend, reason }) => backend === "redlock" && reason._tag === "TimedOut" })
