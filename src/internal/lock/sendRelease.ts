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
import type { LockBackendError } from "../../LockError.ts"
import type { Part } from "../contract/parts.ts"
import type { BackendState } from "./backendState.ts"
import { type Call, callUninterruptibly } from "./callTimeout.ts"
import { pauseAfter } from "./outage.ts"
import { behindSilence, type SendQueue } from "./sendQueue.ts"
import { reasonText } from "./telemetry.ts"
import { sleepFor, type Timer } from "./timer.ts"
import { signalWithin } from "./waitForCallback.ts"

/** A release to send. `handle` is read at the time of sending, after the last renewal has ended. */
export interface Release {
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
}

/**
 * Run it uninterruptibly. It takes one timeout at most, or until `retryUntil`. A release that still waits for a
 * connection by then goes on in the background. `onOver` is always called when the release has ended, because the next
 * waiter depends on it.
 */
export const sendRelease = (backendState: BackendState, release: Release, onOver: () => void): Effect.Effect<void> =>
  new Sender(backendState, release, onOver).attempt(release.operationTimeout)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

class Sender {
  private readonly backendState: BackendState
  private readonly release: Release
  private readonly onOver: () => void
  private retryUntil: number
  private failures = 0
  /** The cooldown that the backend has not confirmed yet. */
  private closedFor: number | undefined

  constructor(backendState: BackendState, release: Release, onOver: () => void) {
    this.backendState = backendState
    this.release = release
    this.onOver = onOver
    this.retryUntil = release.retryUntil
    this.closedFor = release.closedFor
  }

  attempt(budget: number): Effect.Effect<void> {
    const { backendState: { backend, isBounded, sendQueue }, release: { key } } = this
    const call: Call = { backend: backend.name, operation: "release", key, budget, isBounded: isBounded.release }
    return sendQueue === undefined ? this.send(call) : Effect.suspend(() => this.sendThrough(sendQueue, call))
  }

  private sendThrough(sendQueue: SendQueue, call: Call): Effect.Effect<void> {
    const { backendState, release: { operationTimeout, part, timer } } = this
    const group = sendQueue.enter(call, part)
    const leave = (isAnswered: boolean) => sendQueue.leave(group, isAnswered)
    if (group.isAdmitted) return this.send(call, leave)
    const since = timer.now().monotonic
    const patience = Math.max(call.budget, this.retryUntil - since)
    const { answers } = sendQueue
    const sent = Effect.matchCauseEffect(sendQueue.admission(group, call, Infinity), {
      onSuccess: () => {
        const waited = timer.now().monotonic - since
        // Waiting for a server that answers does not use up its time. Waiting in an outage does.
        if (sendQueue.answers > answers) {
          this.retryUntil += waited
          return this.send({ ...call, budget: operationTimeout }, leave)
        }
        if (waited < patience) return this.send({ ...call, budget: Math.min(call.budget, patience - waited) }, leave)
        leave(false)
        return this.onFailed(behindSilence(call))
      },
      onFailure: (cause) => {
        leave(false)
        const error = Cause.findErrorOption(cause)
        return error._tag === "Some" ? this.onFailed(error.value) : this.giveUp(cause)
      }
    })
    return Effect.flatMap(
      Effect.forkDetach(sent, { startImmediately: true, uninterruptible: true }),
      (fiber) => signalWithin<void>(backendState, patience, (signal) => fiber.addObserver(() => signal()))
    )
  }

  private send(call: Call, onEnd?: (isAnswered: boolean) => void): Effect.Effect<void> {
    const { closedFor, backendState, release: { key, ownerId, part } } = this
    const unanswered = this.release.unanswered && closedFor === undefined
    const operation = () => {
      // An unanswered attempt may have taken the lock again after an expiry, under an unknown handle.
      const handle = unanswered ? Option.none() : this.release.handle()
      const request = { key, ownerId, part, handle, unanswered, budget: Duration.millis(call.budget) }
      return backendState.backend.release(
        closedFor === undefined ? request : { ...request, closedFor: Duration.millis(closedFor) }
      )
    }
    return callUninterruptibly(backendState, call, operation, () => {
      onEnd?.(true)
      if (closedFor !== undefined && this.release.unanswered) return this.retire()
      this.onOver()
      return Effect.void
    }, (error) => {
      onEnd?.(false)
      return this.onFailed(error)
    })
  }

  /** The second of two releases. It has the time that the first has left. */
  private retire(): Effect.Effect<void> {
    const { operationTimeout, timer } = this.release
    this.closedFor = undefined
    return Effect.matchCauseEffect(Effect.sync(() => this.retryUntil - timer.now().monotonic), {
      onSuccess: (left) => left > 0 ? this.attempt(Math.min(operationTimeout, left)) : Effect.sync(this.onOver),
      onFailure: (cause) => this.giveUp(cause)
    })
  }

  private onFailed(error: LockBackendError): Effect.Effect<void> {
    const { context, operationTimeout, timer } = this.release
    // The caller's clock and the backend's error may both throw.
    const timeLeft = Effect.suspend(() => {
      this.backendState.telemetry.onBackendError(context, error)
      const pause = pauseAfter(error, context, this.failures++)
      const left = this.retryUntil - timer.now().monotonic - pause
      return error.isRetryable && left > 0 ? Effect.as(sleepFor(pause), left) : Effect.fail(reasonText(error))
    })
    return Effect.matchCauseEffect(timeLeft, {
      onSuccess: (left) => this.attempt(Math.min(operationTimeout, left)),
      onFailure: (cause) => this.giveUp(cause)
    })
  }

  private giveUp(cause: Cause.Cause<unknown>): Effect.Effect<void> {
    const { closedFor, context, key, ownerId } = this.release
    const line = `could not release lock ${JSON.stringify(key)}; it expires after its ttl (${Cause.squash(cause)})`
    // If only the second of two releases has failed, the lock is released.
    if (this.closedFor === closedFor) this.backendState.telemetry.logIn(context, "Warning", { key, ownerId }, line)
    this.onOver()
    return Effect.void
  }
}
