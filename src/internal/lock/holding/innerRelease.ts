/**
 * Keeps the release of an inner lock from delaying the stop of lost work. In an outage a release takes seconds to fail,
 * and the finalizers behind it, such as one that kills a child process, would run after the next holder has started.
 */
import * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import type * as Fiber from "effect/Fiber"
import { LockLost } from "../../../LockError.ts"
import { CurrentLeaseContext, isStoppingFor } from "../guarding/leaseContext.ts"
import type { Timer } from "../support/timer.ts"
import { type Timers, waitForCallback } from "../support/waitForCallback.ts"
import { type HeldLease, lostInScopesOn } from "./heldLease.ts"

/** The call that releases its lease, or what its unanswered attempt may have taken. */
export interface InnerCall {
  readonly client: Timers
  readonly timer: Timer
  readonly context: Context.Context<never>
  /** When the call got its lease or began to wait, in monotonic milliseconds. */
  readonly since: number
  readonly lease?: HeldLease
}

/**
 * Runs `release`, and waits for it unless the work around `call` has lost another lock. The release then gets 100 ms,
 * in which a healthy server answers, and goes on in the background.
 */
export const untilOuterLoss = (call: InnerCall, release: Effect.Effect<void>): Effect.Effect<void> =>
  Effect.flatMap(
    Effect.forkDetach(release, { startImmediately: true, uninterruptible: true }),
    // An overdue renewal shows that the server is not healthy, and the waits for many inner locks would add up.
    (fiber) => awaitUnless(call.client, fiber, () => isInLostWork(call), call.lease?.inJeopardy ? 0 : lookEvery)
  )

const lookEvery = 100

/** Waits for `fiber` until `mayLeave`, which is first asked after `millis`. */
export const awaitUnless = (
  timers: Timers,
  fiber: Fiber.Fiber<void>,
  mayLeave: () => boolean,
  millis: number = lookEvery
): Effect.Effect<void> =>
  fiber.pollUnsafe() ?? Effect.flatMap(
    waitForCallback<void>(timers, millis, (signal) => fiber.addObserver(() => signal())),
    () => fiber.pollUnsafe() ?? (mayLeave() ? Effect.void : awaitUnless(timers, fiber, mayLeave))
  )

/** Nothing links a scope to the code inside it, so any older lease counts whose scope is stopping. */
export const isInLostWork = (
  { context, lease, since, timer }: InnerCall,
  counts: (loss: LockLost) => boolean = mayHaveNextHolder
): boolean => {
  const isOtherLoss = (error: Error | undefined): boolean =>
    error instanceof LockLost && counts(error) && error !== lease?.loss()
  const mayEnclose = (other: HeldLease): boolean =>
    other.grantedAt.monotonic <= since && isScopeStopping(other) && isOtherLoss(other.loss())
  return isStoppingFor(Context.get(context, CurrentLeaseContext), isOtherLoss) ||
    lostInScopesOn(timer.clock).values().some(mayEnclose)
}

/** Whether the lock is still kept for the work in its scope, which lasts for at most one ttl. */
const isScopeStopping = ({ grant, work: { scope } }: HeldLease): boolean =>
  grant.isInUse && (scope.isWatched || scope.hasLoss)

/** After any other end of a lease, this process keeps the lock while the work stops. */
const mayHaveNextHolder = ({ reason }: LockLost): boolean =>
  reason === "Expired" || reason === "Taken" || reason === "Gone"
