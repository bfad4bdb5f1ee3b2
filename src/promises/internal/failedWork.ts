/**
 * Tells a lock call that the work around it has failed. That work has released its lock, while the call may still run
 * as another branch of a `Promise.all`, and check only its own signal.
 *
 * After a failed `withLock`, this applies only to the calls that were under way. Task queues and lazily opened
 * connections pass one request's async context on to later requests, whose calls must go on working. After a term or a
 * failed run, it also applies to later calls, because such work often is a loop that takes a lock for each item.
 */
import { type LeaseContext, runningLeaseContext } from "../../internal/lock/guarding/leaseContext.ts"

/** Returns why the code must stop, or `undefined` if it may go on. */
export type FailureCheck = () => string | undefined

/** Returns the check for a call that the running code makes now; `undefined` if no work is around it. */
export const checkOfOuterWork = (): FailureCheck | undefined => {
  const open: Array<LeaseContext> = []
  let further: FailureCheck | undefined
  for (let each = runningLeaseContext(); each !== undefined && further === undefined; each = each.outer) {
    if (!each.isOver) open.push(each)
    const stopReason = stopReasons.get(each)
    further = stopReason === undefined ? outerChecks.get(each) : () => stopReason
  }
  if (open.length === 0) return further
  return () => open.map(failureOf).find((failure) => failure !== undefined) ?? further?.()
}

/** Makes all calls inside `leaseContext` stop, even those that begin after it has ended. */
export const stopCallsInside = (leaseContext: LeaseContext, reason: string): void =>
  void stopReasons.set(leaseContext, reason)

/**
 * Passes a call's own check on to the calls inside its work, or removes it with `undefined`. Those calls can't find
 * outer work that has ended, because ended lease contexts are unlinked.
 */
export const setOuterCheck = (leaseContext: LeaseContext, check: FailureCheck | undefined): void => {
  if (check === undefined) outerChecks.delete(leaseContext)
  else outerChecks.set(leaseContext, check)
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const stopReasons = new WeakMap<LeaseContext, string>()
const outerChecks = new WeakMap<LeaseContext, FailureCheck>()

const failureOf = (leaseContext: LeaseContext): string | undefined =>
  stopReasons.get(leaseContext) ?? (leaseContext.hasFailed ? "the work around this call has failed" : undefined)
