/**
 * Lets a call find the job's or leader's work from inside which it is made, so that aborting that work aborts the call
 * too. Nested calls already stop when the enclosing lock is lost. That is not enough here, because aborted work keeps
 * its lock until it returns.
 */
import { type LeaseContext, runInLeaseContext, runningLeaseContext } from "../../internal/lock/guarding/leaseContext.ts"
import type { Runner } from "./runners.ts"

/** A job's run or a leader's term, as the calls inside it see it. */
export interface EnclosingWork {
  readonly signal: AbortSignal
  /** Call this when the work calls `schedule` or `lead`. */
  onStarting(start: Promise<unknown>): void
  /**
   * Call this when a call fails because the runtime of `runner` is disposed of. A run on that runtime can't use its
   * grace period, so it is cut short, and another machine starts it again.
   */
  onRuntimeDisposed(runner: Runner): void
}

/** Calls `work` with the leases of `leaseContext`. Until `work` ends, the calls inside it find `enclosing`. */
export const runAsEnclosingWork = async (
  leaseContext: LeaseContext,
  enclosing: EnclosingWork,
  work: () => unknown
): Promise<unknown> => {
  workByContext.set(leaseContext, enclosing)
  try {
    return await runInLeaseContext(leaseContext, work)
  } finally {
    workByContext.delete(leaseContext)
  }
}

/** If called from inside a job's or a leader's work, returns that work. */
export const enclosingWork = (): EnclosingWork | undefined => {
  for (let each = runningLeaseContext(); each !== undefined; each = each.outer) {
    const work = workByContext.get(each)
    if (work !== undefined) return work
  }
  return undefined
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const workByContext = new WeakMap<LeaseContext, EnclosingWork>()
