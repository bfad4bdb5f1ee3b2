/**
 * Sends a release, and retries it until it is answered or its time is up. A failure is logged, and the lease then
 * expires after its ttl.
 *
 * After an unanswered attempt a cooldown takes two releases, because a backend need not do both in one. The first closes
 * the lock. The second retires the owner id, and frees what a late copy of the attempt has taken. It is sent only when
 * the first was answered: before that, it would free the lock that is to be closed.
 */
import * as Cause from "effect/Cause"
import type * as Context from "effect/Context"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import type { LockBackendError } from "../../../LockError.ts"
import type { Part } from "../../contract/parts.ts"
import { reasonText } from "../support/telemetry.ts"
import { sleepFor, type Timer } from "../support/timer.ts"
import { signalWithin } from "../support/waitForCallback.ts"
import { type Call, callUninterruptibly } from "./callTimeout.ts"
import type { Link } from "./link.ts"
import { pauseAfter } from "./outage.ts"
import { behindSilence, type SendQueue } from "./sendQueue.ts"

/** A release to send. `handle` is read at the time of sending, after the last renewal has ended. */
export interface Release {
  readonly link: Link
  readonly key: string
  readonly ownerId: string
  readonly part: Part | undefined
  readonly handle: () => Option.Option<string>
  /** An attempt with this owner id got no answer, and may still arrive. */
  readonly unanswered: boolean
  /** How long the backend should keep the lock closed, in milliseconds. */
  readonly closedFor?: number | undefined
  /** The timeout of one call, in milliseconds. */
  readonly operationTimeout: number
  /** A failed release is retried until this time, in monotonic milliseconds. */
  readonly retryUntil: number
  readonly timer: Timer
  /** A context and not the acquiring fiber, because a fiber that has ended forgets its context. */
  readonly context: Context.Context<never>
  /** Always called when the release has ended, because the next waiter depends on it. */
  readonly onOver: () => void
  readonly failures?: number
  /** It is the second of two, so the lock is released even if it fails. */
  readonly isSecond?: boolean
}

/**
 * Run it uninterruptibly. It takes one timeout at most, or until `retryUntil`. A release that still waits for a
 * connection by then goes on in the background.
 */
export const sendRelease = (release: Release, left = Infinity): Effect.Effect<void> => {
  const { key, link, link: { sendQueue }, operationTimeout } = release
  const call = link.call("release", key, Math.min(operationTimeout, left))
  return sendQueue === undefined ? send(release, call) : Effect.suspend(() => sendThrough(sendQueue, release, call))
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const sendThrough = (sendQueue: SendQueue, release: Release, call: Call): Effect.Effect<void> => {
  const { link, operationTimeout, part, retryUntil, timer } = release
  const ticket = sendQueue.enter(call, { part, timer })
  const leave = (isAnswered: boolean) => sendQueue.leave(ticket, isAnswered)
  if (ticket.group.isAdmitted) return send(release, call, leave)
  const since = timer.now().monotonic
  const patience = Math.max(call.budget, retryUntil - since)
  const { answers } = sendQueue
  const sent = Effect.matchCauseEffect(sendQueue.admission(ticket, Infinity), {
    onSuccess: () => {
      const waited = timer.now().monotonic - since
      // Waiting for a server that answers does not use up its time. Waiting in an outage does.
      if (sendQueue.answers > answers) {
        return send({ ...release, retryUntil: retryUntil + waited }, { ...call, budget: operationTimeout }, leave)
      }
      if (waited < patience) return send(release, { ...call, budget: Math.min(call.budget, patience - waited) }, leave)
      leave(false)
      return retry(release, behindSilence(call))
    },
    onFailure: (cause) => {
      leave(false)
      const error = Cause.findErrorOption(cause)
      return error._tag === "Some" ? retry(release, error.value) : giveUp(release, cause)
    }
  })
  return Effect.flatMap(
    Effect.forkDetach(sent, { startImmediately: true, uninterruptible: true }),
    (fiber) => signalWithin<void>(link, patience, (signal) => fiber.addObserver(() => signal()))
  )
}

const send = (release: Release, call: Call, onEnd?: (isAnswered: boolean) => void): Effect.Effect<void> => {
  const { closedFor, key, link, ownerId, part } = release
  const unanswered = release.unanswered && closedFor === undefined
  const operation = () => {
    // An unanswered attempt may have taken the lock again after an expiry, under an unknown handle.
    const handle = unanswered ? Option.none() : release.handle()
    const request = { key, ownerId, part, handle, unanswered, budget: Duration.millis(call.budget) }
    if (closedFor === undefined) return link.backend.release(request)
    return link.backend.release({ ...request, closedFor: Duration.millis(closedFor) })
  }
  return callUninterruptibly(link, call, operation, () => {
    onEnd?.(true)
    // The second of two releases has the time that the first has left.
    const left = closedFor !== undefined && release.unanswered ? release.retryUntil - release.timer.now().monotonic : 0
    if (left > 0) return sendRelease({ ...release, closedFor: undefined, isSecond: true }, left)
    release.onOver()
    return Effect.void
  }, (error) => {
    onEnd?.(false)
    return retry(release, error)
  })
}

const retry = (release: Release, error: LockBackendError): Effect.Effect<void> => {
  const { context, failures = 0, link, retryUntil, timer } = release
  // The caller's clock and the backend's error may both throw.
  const timeLeft = Effect.suspend(() => {
    link.telemetry.onBackendError(context, error)
    const pause = pauseAfter(error, context, failures)
    const left = retryUntil - timer.now().monotonic - pause
    return error.isRetryable && left > 0 ? Effect.as(sleepFor(pause), left) : Effect.fail(reasonText(error))
  })
  return Effect.matchCauseEffect(timeLeft, {
    onSuccess: (left) => sendRelease({ ...release, failures: failures + 1 }, left),
    onFailure: (cause) => giveUp(release, cause)
  })
}

const giveUp = ({ context, isSecond, key, link, onOver, ownerId }: Release, cause: Cause.Cause<unknown>) => {
  const line = `could not release lock ${JSON.stringify(key)}; it expires after its ttl (${Cause.squash(cause)})`
  if (isSecond !== true) link.telemetry.logIn(context, "Warning", { key, ownerId }, line)
  onOver()
  return Effect.void
}
