/** For tests that observe a lease through its loss, which would otherwise interrupt them. */
import { Effect } from "effect"
import { type Lease, type LockOptions, withLock } from "effect-lock"

/** Takes the loss of `lease` in a fiber of the scope, so that the work in that scope goes on. */
export const watchLoss = (lease: Lease) => Effect.forkScoped(lease.lost, { startImmediately: true })

/** `withLock`, for a caller that goes on after a loss. */
export const withWatchedLock = (key: string, options?: LockOptions) => Effect.tap(withLock(key, options), watchLoss)
