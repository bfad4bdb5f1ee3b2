/**
 * Reads the holders and waiters that `inspect` and `list` show. `Lock.list` returns no waiters, so finding the waiters
 * costs one more request per lock.
 */
import * as Effect from "effect/Effect"
import { statusOf } from "../../internal/lock/inspecting/status.ts"
import * as Lock from "../../Lock.ts"
import { type HeldKey, LockBackend } from "../../LockBackend.ts"
import type { InvalidLockRequest, LockBackendError } from "../../LockError.ts"
import { type Status, toJson } from "../../Status.ts"
import { pausedUntilOf } from "../output/format.ts"

/** Returns the lock's full status if `includeWaiters` is true, and otherwise only its holders. */
export const statusOfOne = (
  key: string,
  includeWaiters: boolean
): Effect.Effect<Status, LockBackendError | InvalidLockRequest, LockBackend> =>
  includeWaiters ? Lock.status(key) : Effect.map(Lock.inspect(key), (holders) => statusOf({ holders }))

/** The maximum number of locks whose status `list` requests. The waiters of further locks are unknown. */
export const maxStatusRequests = 100

/**
 * The held locks, sorted by key. `isIncomplete` means that waiters may be missing, because a status request failed or
 * there are more locks than `maxStatusRequests`.
 */
export interface Listing {
  readonly keys: ReadonlyArray<{ readonly key: string; readonly status: Status }>
  readonly isIncomplete: boolean
}

/**
 * Returns a status for each held lock. With `includeWaiters`, it asks the server for each lock's holders and waiters.
 * Without a usable answer, a status has only the holders from `heldKeys`.
 */
export const withStatus = (
  heldKeys: ReadonlyArray<HeldKey>,
  includeWaiters: boolean
): Effect.Effect<Listing, never, LockBackend> =>
  Effect.gen(function*() {
    const knowsWaiters = includeWaiters && (yield* LockBackend).status !== undefined
    // Skip the remaining requests after one fails, so that an outage does not cost a timeout for each lock.
    let hasFailed = false
    const keys = yield* Effect.forEach(
      heldKeys.toSorted((a, b) => a.key < b.key ? -1 : 1),
      Effect.fnUntraced(function*({ holders, key }, index) {
        const mayRequest = knowsWaiters && !hasFailed && index < maxStatusRequests
        const status = mayRequest
          ? yield* Effect.orElseSucceed(Lock.status(key), () => void (hasFailed = true))
          : undefined
        return { key, status: status === undefined || status.holders.length === 0 ? statusOf({ holders }) : status }
      }),
      { concurrency: 8 }
    )
    return { keys, isIncomplete: hasFailed || (knowsWaiters && keys.length > maxStatusRequests) }
  })

/** Converts a status for `--json`. Omits `waitingHere`, which counts this process's waiters and so is always 0. */
export const toFields = (status: Status): object => ({
  ...toJson(status),
  waitingHere: undefined,
  pausedUntil: pausedUntilOf(status)
})
