import { Effect } from "effect"
import type { LockBackendError } from "effect-lock"

/** Repeats a backend's operation that timed out. Redlock refuses an attempt that takes a second, whatever its budget. */
export const retryTimeouts = <A, R>(
  self: Effect.Effect<A, LockBackendError, R>
): Effect.Effect<A, LockBackendError, R> =>
  Effect.retry(self, { times: 20, while: ({ reason }) => reason._tag === "TimedOut" })
