/**
 * How `stepDown` waits for the release of a term's lock. That release waits for the leader's work, so a caller that is
 * part of the work must stop waiting. Otherwise both would wait forever, while the lock is renewed.
 */
import * as Effect from "effect/Effect"
import type { Lease } from "../../Lease.ts"
import { unlessAbandoned } from "../common/time/testClock.ts"
import { isStartedUnder } from "../lock/guarding/leaseContext.ts"
import { LeaseHandle } from "../lock/holding/leaseHandle.ts"

/**
 * Waits for `released`. A caller that was started by still-running work of `term` gives up in two cases:
 *
 * - It is interrupted, even in a finalizer. The end of a term interrupts the work, but no fiber that it has detached.
 * - `ttl` milliseconds pass. Effect runs some finalizers in fibers of their own, which are never interrupted. They
 *   differ from detached fibers only in that the work does not end.
 */
export const awaitRelease = (term: Lease, released: Effect.Effect<void>, ttl: number): Effect.Effect<void> =>
  Effect.withFiber((fiber) => {
    const isInWork = (): boolean => isStartedUnder(fiber, LeaseHandle.heldOf(term)!)
    if (!isInWork()) return released
    // `exit` catches an interruption only in an uninterruptible region, and it still takes effect when that region ends.
    const boundedWait = Effect.exit(Effect.interruptible(unlessAbandoned(Effect.timeoutOption(released, ttl))))
    return Effect.flatMap(boundedWait, () => isInWork() ? Effect.void : released)
  })
