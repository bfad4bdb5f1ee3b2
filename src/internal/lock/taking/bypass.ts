/**
 * Decides when the queue's head takes a free lock although it is reserved for a waiter in another process. That waiter
 * may have crashed. If the head yielded until its deadline, the callers behind it would have no time left.
 *
 * The reservation stays, and later callers yield to it again, so a waiter that is only slow still gets its turn.
 */
import { roundOff } from "../../../Lease.ts"
import type { Held } from "../../../LockBackend.ts"
import type { Caller } from "./caller.ts"

/**
 * Returns for how many more milliseconds the head yields after this refusal: until any caller in its queue has lost
 * half of its remaining `wait` to the reservation.
 */
export const timeUntilBypass = (head: Caller, { unclaimedFor }: Held): number => {
  if (unclaimedFor === undefined) return Infinity
  const now = head.now()
  let earliest = Infinity
  for (const { entry: { since, until } } of head.queue.waiters ?? []) {
    const yieldingSince = Math.max(since, now - unclaimedFor)
    const bypassAt = yieldingSince + Math.max((until - yieldingSince) / 2, minYield)
    if (bypassAt >= until) continue
    if (bypassAt <= now + roundOff) return 0
    earliest = Math.min(earliest, bypassAt)
  }
  return earliest - now
}

/** In a long queue, some caller is always near its deadline. A live waiter still gets this many milliseconds. */
const minYield = 1000
