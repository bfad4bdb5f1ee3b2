/**
 * Tells a lock call that the work around it has failed. That work has released its lock, while the call may still run
 * as another branch of a `Promise.all`, and check only its own signal.
 *
 * This applies only to the calls that were under way. Task queues and lazily opened connections pass one request's
 * async context on to later requests, whose calls must go on working. A leader is the exception: its work often is an
 * endless loop that takes a lock for each item, so the end of a term also stops later calls.
 */
import { type LeaseContext, runningLeaseContext } from "../../internal/lock/guarding/leaseContext.ts"

/** A leader's term. */
export interface Term {
  /** Why calls of the term's code must stop; `undefined` until the term has ended. */
  endReason: string | undefined
}

/** Lets the calls inside `leaseContext` find `term`, even after it has ended. */
export const noteTerm = (leaseContext: LeaseContext, term: Term): void => void terms.set(leaseContext, term)

/** The work around one lock call, at the time of that call. */
export class OuterWork {
  private readonly open: Array<LeaseContext> = []
  private term: Term | undefined

  /** Returns the work around the running code; `undefined` if there is none. */
  static ofRunningCode(): OuterWork | undefined {
    const innermost = runningLeaseContext()
    return innermost && new OuterWork(innermost)
  }

  private constructor(innermost: LeaseContext) {
    for (let each: LeaseContext | undefined = innermost; each !== undefined; each = each.outer) {
      if (!each.isOver) this.open.push(each)
      this.term ??= terms.get(each)
    }
  }

  /** Call this when the call's work begins in `own`. An ended term is unlinked, so calls inside would miss it. */
  onBegun(own: LeaseContext): void {
    if (this.term !== undefined) noteTerm(own, this.term)
  }

  /** Returns why the call's work in `own` must stop, or `undefined` if it may go on. */
  stopReasonFor(own: LeaseContext): string | undefined {
    const hasFailed = this.open.some((each) => each.hasFailed && !stopped.has(each))
    const reason = this.term?.endReason ?? (hasFailed ? "the work around this lock call has failed" : undefined)
    if (reason === undefined) return undefined
    stopped.add(own)
    return `${reason}. If the call must go on, wrap it in detached()`
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const terms = new WeakMap<LeaseContext, Term>()

/**
 * The work that was told to stop. Its failure stops no further calls, or one failure would abort a whole queue in which
 * each call starts the next.
 */
const stopped = new WeakSet<LeaseContext>()
