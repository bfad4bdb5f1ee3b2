/**
 * The statuses that `inspect` and `list` show. A listing has no waiters, so they cost a request for each lock.
 */
import * as Effect from "effect/Effect"
import { statusOf } from "../internal/lock/inspecting/status.ts"
import * as Lock from "../Lock.ts"
import { type HeldKey, LockBackend } from "../LockBackend.ts"
import type { InvalidLockRequest, LockBackendError } from "../LockError.ts"
import { type Status, toJson } from "../Status.ts"

/** Only the holders, if it does not `ask`. */
export const statusOfOne = (
  key: string,
  ask: boolean
): Effect.Effect<Status, LockBackendError | InvalidLockRequest, LockBackend> =>
  ask ? Lock.status(key) : Effect.map(Lock.inspect(key), (holders) => statusOf({ holders }))

/** For how many locks `list` asks. The waiters of the others are unknown. */
export const mostAsked = 100

/** The locks in the order of their names. `isCut`: the backend knows waiters, but has not told those of every lock. */
export interface Listing {
  readonly keys: ReadonlyArray<{ readonly key: string; readonly status: Status }>
  readonly isCut: boolean
}

/** Adds each lock's status. It keeps what the listing said if it does not `ask`, gets no answer, or finds no holder. */
export const withStatus = (found: ReadonlyArray<HeldKey>, ask: boolean): Effect.Effect<Listing, never, LockBackend> =>
  Effect.gen(function*() {
    const knowsWaiters = ask && (yield* LockBackend).status !== undefined
    // After a failure the other requests would only add their timeouts.
    let hasFailed = false
    const keys = yield* Effect.forEach(
      found.toSorted((a, b) => a.key < b.key ? -1 : 1),
      Effect.fnUntraced(function*({ holders, key }, index) {
        const asked = !knowsWaiters || hasFailed || index >= mostAsked ? undefined : yield* Effect.orElseSucceed(
          Lock.status(key),
          () => void (hasFailed = true)
        )
        return { key, status: asked === undefined || asked.holders.length === 0 ? statusOf({ holders }) : asked }
      }),
      { concurrency: 8 }
    )
    return { keys, isCut: hasFailed || (knowsWaiters && keys.length > mostAsked) }
  })

/** A status as fields of a JSON line. The command's own process has no waiters. */
export const toFields = (status: Status): object => ({ ...toJson(status), waitingHere: undefined })
