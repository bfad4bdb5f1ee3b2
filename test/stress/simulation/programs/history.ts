/**
 * The history of a program's run: only its callers' results, and the log. Times are milliseconds.
 */
import type { Part } from "../../../../src/internal/common/contract/parts.ts"
import type { Lease } from "../../../../src/Lease.ts"
import type { LockLost } from "../../../../src/LockError.ts"
import type { LockRequest, Options, Program } from "./program.ts"

/** A call of a lock function, until it has the lock or has ended without it. */
export interface Call {
  readonly caller: number
  readonly process: number
  readonly ask: LockRequest
  readonly isGuard: boolean
  /** With the layer's defaults. */
  readonly options: Options & Program["defaults"]
  readonly from: number
  until: number
  /** `granted`, `None`, `interrupted`, a reason of `LockContended`, or the tag of another error. */
  outcome: string
  /**
   * What its caller holds: at all, in this fiber, under the guards and the `Lock.scoped` around it, in the scope that it asks from,
   * under a `lease.guard`, and what it has given to a worker.
   */
  readonly own: Readonly<Record<"all" | "ofFiber" | "known" | "ofScope" | "guarded" | "given", ReadonlyArray<Holding>>>
  /** When the scope closed that it asked in. */
  scopeClosedAt?: number
  /** A worker may have released the lease with success before. */
  hasScopeFailed?: boolean
}

/** One key that a call was granted, until the work under it has ended. */
export interface Holding {
  readonly call: Call
  readonly key: string
  /** The whole lock is 1 of 1. */
  readonly part: Part
  readonly lease: Lease
  readonly from: number
  until: number
  /** When the effect of its scope had ended, and the scope's finalizers began. */
  closingAt?: number
  /** Whether the work under it has succeeded, and whether the guard or the scope around that has. */
  hasWorked: boolean
  hasSucceeded: boolean
  /** A guard, a `Lock.scoped` or a `Lock.stopOnLoss` watches it for all its time. */
  readonly isWatched: boolean
  /** When its caller was in `lease.guard` or `Lock.guardStream`. */
  readonly guards: Array<{ readonly from: number; until: number }>
  loss?: { readonly reason: LockLost["reason"]; readonly line: Line | undefined }
}

/** A stretch of work. `began` and `ended` order the stretches, also within one moment. */
export interface Work {
  readonly from: number
  readonly began: number
  ended: number
  /** When it ended by itself or was interrupted. Its finalizer comes after that. */
  stoppedAt: number
  /** What its caller holds meanwhile, and which of that must interrupt it. */
  readonly holdings: ReadonlyArray<Holding>
  readonly watched: ReadonlyArray<Holding>
}

/** What `Lock.current` and `Job.assertGuarded` said of a key, and the holdings that they should know. */
export interface Observation {
  readonly at: number
  readonly process: number
  readonly key: string
  readonly known: ReadonlyArray<Holding>
  readonly isCurrent: boolean
  readonly isGuarded: boolean
}

export interface Line {
  readonly at: number
  readonly process: number
  readonly text: string
}

/** A request that met a lost reply or an outage. */
export interface Fault {
  readonly at: number
  readonly process: number
  readonly key: string
  readonly operation: string
  readonly kind: "hang" | "reset" | "outage"
}

export interface Break {
  readonly key: string
  readonly ownerId: string
  readonly now: boolean
  readonly sentAt: number
  /** When the backend had said that it was done. */
  doneAt: number
}

export class History {
  readonly calls: Array<Call> = []
  readonly holdings: Array<Holding> = []
  readonly works: Array<Work> = []
  readonly observations: Array<Observation> = []
  readonly lines: Array<Line> = []
  readonly faults: Array<Fault> = []
  readonly breaks: Array<Break> = []
  /** When the layer of each process began to close and how long that took, and when each caller was interrupted. */
  readonly closedAt = new Map<number, number>()
  readonly closingTook = new Map<number, number>()
  readonly interruptedAt = new Map<number, number>()
  /** Violations that need no checker: a defect, a run that never ends, or a leaked fiber. */
  readonly wrongs: Array<string> = []
  /** By how much a wall clock may be ahead. */
  readonly clockStep: number

  constructor(clockStep: number) {
    this.clockStep = clockStep
  }
}
