/**
 * What a caller is told when it gives up: contention, an outage, or that its process has too many requests.
 */
import type { LockBackendError, LockContended } from "../../../LockError.ts"
import { timedOut } from "../sending/callTimeout.ts"
import type { Caller } from "./caller.ts"

/**
 * The error when the wait is over. It is contention if the last conclusive reply was a refusal, or if a local holder
 * used up the time. Otherwise it is the last failure, or a timeout if no attempt was answered yet. A refusal from
 * before this call does not outweigh a failure since.
 */
export const waitOver = (caller: Caller): LockContended | LockBackendError => {
  const { place, queue } = caller
  const failure = failureOfTurn(caller)
  const isRefused = failure === undefined ? queue.refusedBy !== undefined : wasRefusedInTime(caller)
  if (isRefused || queue.grant?.isInUse === true) return caller.contended()
  if (failure !== undefined) return failure
  if (queue.hasBeenHeldSince(place)) return caller.contended()
  return unanswered(caller)
}

/** The error when the turn's attempt has no answer yet. */
export const unanswered = (caller: Caller): LockBackendError =>
  caller.queue.unsentSince < Infinity ? overload(caller) : timedOut(caller.call, caller.now() - caller.place.since)

/** The error when the wait ends before the caller's attempt gets a connection. Others may have used up that time. */
export const overBeforeSent = (caller: Caller): LockContended | LockBackendError => {
  const { place, queue } = caller
  const wasTaken = queue.refusedAt >= place.since || (place.part === undefined && queue.hasBeenHeldSince(place))
  if (wasTaken && place.until > place.since) return caller.contended()
  return queue.outage?.error ?? overload(caller)
}

/** Why the turn gets no answer: the backend fails, or for a whole timeout it has had no connection for the turn. */
export const failureOfTurn = (caller: Caller): LockBackendError | undefined => {
  const { call, queue: { outage, unsentSince } } = caller
  return outage?.error ?? (caller.now() - unsentSince >= call.budget ? overload(caller) : undefined)
}

/** The last conclusive reply for this key was a refusal, and came during this call. */
export const wasRefusedInTime = ({ place, queue }: Caller): boolean =>
  queue.refusedBy !== undefined && queue.refusedAt >= place.since

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const overload = (caller: Caller): LockBackendError => {
  const { call, place, queue, backendState } = caller
  return backendState.sendQueue!.overload(call, caller.now() - Math.min(place.since, queue.unsentSince))
}
