/**
 * The input and result of an operation on permits or read locks. `parts.ts` computes the reply and the new record from
 * the current record, and `writeBatch.ts` writes the new record.
 */
import type { Part } from "../../internal/common/contract/parts.ts"
import type * as Lease from "../../Lease.ts"
import type { Entry, LockRecord } from "./record.ts"

/** The current state of a lock, from which an operation computes its answer and the next record. */
export interface RecordView {
  /**
   * The record without expired permits, read locks and reservations. Each remaining lease notes how much of its ttl has
   * elapsed, so writing the record back does not restart that ttl.
   */
  readonly record: LockRecord
  /** Milliseconds left for the lock's exclusive holder; 0 or less if there is none. */
  readonly remainingMillis: number
  /** Estimates the milliseconds until an entry of `record`, such as one holder's permits, expires. */
  readonly remainingOfPart: (part: Entry) => number
  readonly now: Lease.Stamp
}

/** The planned result of an operation: the answer for its caller, and any record that must be written first. */
export interface Decision<A> {
  readonly answer: A
  /** The record to write. The answer may be returned only once this write has succeeded. */
  readonly next?: LockRecord | undefined
  /** Whether the answer grants the caller permits or a read lock. */
  readonly isGrant?: boolean
  /** The caller's request, if it was refused for lack of free permits. It keeps later callers from overtaking. */
  readonly blockedPart?: Part | undefined
  /** The refusal to return if every write of `next` loses a race. If this is unset, the operation fails instead. */
  readonly fallbackAnswer?: A | undefined
}

/**
 * Computes an operation's answer and the record to write, without I/O. If an earlier caller in the queue found too few
 * free permits, `blockedPart` is what it asked for. This operation must not overtake that caller.
 */
export type Decide<A> = (view: RecordView, blockedPart?: Part) => Decision<A>

/** An operation's answer, and the version of the record on which that answer is based, if known. */
export interface VersionedAnswer<A> {
  readonly answer: A
  readonly version: string | undefined
}

/**
 * A `contender` (acquire, break) must check whether other leases have expired. A `holder` (renew, release) need not.
 */
export type Role = "contender" | "holder"
