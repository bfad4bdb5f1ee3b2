/**
 * What a caller is told when it gives up: contention, an outage, or that its process has too many requests.
 */
import * as Duration from "effect/Duration"
import { type LockBackendError, LockContended } from "../../LockError.ts"
import { type Call, timedOut } from "./callTimeout.ts"
import type { LocalQueue, LockRequest, Place } from "./localQueue.ts"

/** A caller, and what it has seen. */
export interface Caller {
  readonly request: LockRequest
  readonly call: Call
  readonly queue: LocalQueue
  readonly place: Place
  readonly refusals: number
}

/** Contention, with the holders that the caller's process knows. */
export const contended = (caller: Caller, reason: LockContended["reason"]): LockContended => {
  const { queue: { grant, key, refusedBy = [] }, refusals } = caller
  const holders = grant === undefined ? refusedBy : [grant.describe()]
  return new LockContended({ key, reason, attempts: refusals, waited: Duration.millis(waited(caller)), holders })
}

/**
 * The error when the wait is over. It is contention if the last conclusive reply was a refusal, or if a local holder
 * used up the time. Otherwise it is the last failure, or a timeout if no attempt was answered yet. A refusal from
 * before this call does not outweigh a failure since.
 */
export const waitOver = (caller: Caller): LockContended | LockBackendError => {
  const { place, queue } = caller
  const failure = failureOfTurn(caller)
  const isRefused = failure === undefined ? queue.refusedBy !== undefined : wasRefusedInTime(caller)
  if (isRefused || queue.grant?.isInUse === true) return contended(caller, "WaitOver")
  if (failure !== undefined) return failure
  if (queue.hasBeenHeldSince(place)) return contended(caller, "WaitOver")
  return unanswered(caller)
}

/** The error when the turn's attempt has no answer yet. */
export const unanswered = (caller: Caller): LockBackendError =>
  caller.queue.unsentSince < Infinity ? overload(caller) : timedOut(caller.call, waited(caller))

/** The error when the wait ends before the caller's attempt gets a connection. Others may have used up that time. */
export const overBeforeSent = (caller: Caller): LockContended | LockBackendError => {
  const { place, queue } = caller
  const wasTaken = queue.refusedAt >= place.since || (place.part === undefined && queue.hasBeenHeldSince(place))
  if (wasTaken && place.until > place.since) return contended(caller, "WaitOver")
  return queue.outage?.error ?? overload(caller)
}

/** Why the turn gets no answer: the backend fails, or for a whole timeout it has had no connection for the turn. */
export const failureOfTurn = (caller: Caller): LockBackendError | undefined => {
  const { call, queue: { outage, unsentSince } } = caller
  return outage?.error ?? (now(caller) - unsentSince >= call.budget ? overload(caller) : undefined)
}

/** The last conclusive reply for this key was a refusal, and came during this call. */
export const wasRefusedInTime = ({ place, queue }: Caller): boolean =>
  queue.refusedBy !== undefined && queue.refusedAt >= place.since

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const overload = (caller: Caller): LockBackendError => {
  const { call, place, queue, request: { backendState } } = caller
  return backendState.sendQueue!.overload(call, now(caller) - Math.min(place.since, queue.unsentSince))
}

const waited = (caller: Caller): number => now(caller) - caller.place.since

const now = ({ request }: Caller): number => request.timer.now().monotonic
