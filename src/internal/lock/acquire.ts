/**
 * One acquire call: its place in the local queue, its attempts, its waiting, and what it releases when it gives up.
 *
 * An attempt is atomic and uninterruptible, but has a timeout. Only the waiting is interruptible. If the call ends
 * without a grant and one of its attempts may have taken the lock, or still may, a conditional release is sent.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Option from "effect/Option"
import * as Pull from "effect/Pull"
import * as Schedule from "effect/Schedule"
import * as Lease from "../../Lease.ts"
import type { Acquired, Held } from "../../LockBackend.ts"
import type { LockBackendError, LockContended } from "../../LockError.ts"
import { ignoresInput, type ResolvedOptions } from "../../LockOptions.ts"
import { isSamePart } from "../contract/parts.ts"
import { closedError } from "./backendState.ts"
import { type Call, callUninterruptibly, timedOut } from "./callTimeout.ts"
import { Grant } from "./grant.ts"
import type { HeldLease } from "./heldLease.ts"
import { LocalQueue, type LockRequest, type News, Place } from "./localQueue.ts"
import { trackWaiter } from "./longWaitWarning.ts"
import { isRefusal, pauseAfter } from "./outage.ts"
import { OwnerIds } from "./ownerId.ts"
import { pause, WakeUps } from "./pause.ts"
import { heldByUnknown, isAcquired, isHeld, unknownReply } from "./replyCheck.ts"
import { type Group, isOverload, leastWaitToSend, type SendQueue } from "./sendQueue.ts"
import { sendRelease } from "./sendRelease.ts"
import {
  type Caller,
  contended,
  failureOfTurn,
  overBeforeSent,
  unanswered,
  waitOver,
  wasRefusedInTime
} from "./verdict.ts"
import { signalWithin } from "./waitForCallback.ts"

/** What an acquisition can fail with. */
export type AcquireError = LockContended | LockBackendError

/** Makes an effect as interruptible as the caller was. */
export type Restore = <A, E, R>(effect: Effect.Effect<A, E, R>) => Effect.Effect<A, E, R>

type Outcome = Effect.Effect<HeldLease | undefined, AcquireError>
type Step = (now: number, input: LockContended) => Pull.Pull<[unknown, Duration.Duration], never, unknown>

/**
 * Acquires the lock. The result is `undefined` only with `ifAvailable`. Calling this function already enters the queue,
 * so run its effect at once, in the uninterruptible region that `restore` belongs to.
 */
export const acquire = (request: LockRequest, restore: Restore): Outcome => {
  const acquisition = new Acquisition(request, restore)
  return Effect.onExitPrimitive(
    acquisition.enter(),
    (exit) => Exit.isSuccess(exit) && exit.value !== undefined ? acquisition.finish() : acquisition.giveUp(exit)
  )
}

/**
 * A poll that waits for a connection lets other attempts pass for this many milliseconds. Otherwise the polls for many
 * held locks would keep out callers for free ones, and a reservation would lapse before its waiter is heard.
 */
const pollDeferral = 30_000

class Acquisition implements Caller {
  readonly request: LockRequest
  private readonly restore: Restore
  ownerId: string
  queue: LocalQueue
  readonly place: Place
  private wait: number
  private readonly calledAt: Lease.Stamp
  readonly call: Call
  /** The lease that was handed over, until the caller's fiber runs and takes it. */
  private received: HeldLease | undefined
  /** An attempt got no answer: it may hold the lock, or take it later. */
  private unanswered = false
  /** There may be something to release: a grant, a place in the backend's queue, or an unanswered attempt. */
  private mayHold = false
  /** How many parts this process had released when the last attempt was sent. */
  private partsEnded = 0
  refusals = 0
  private failures = 0
  private step: Step | undefined
  /** From this monotonic time on, an attempt is only a poll: nothing says that the lock is free. */
  private pollAt = Infinity
  /** The attempt's place in the backend's send queue, until it is answered. */
  private group: Group | undefined
  private wakeUps: WakeUps | undefined
  private stopWaiting: (() => void) | undefined

  constructor(request: LockRequest, restore: Restore) {
    const { fiber, ifAvailable, backendState, timer, key, options } = request
    const { backend, isBounded } = backendState
    this.request = request
    this.restore = restore
    this.ownerId = fiber.getRef(OwnerIds)()
    this.queue = LocalQueue.of(backendState.queues, key)
    this.wait = ifAvailable ? 0 : options.wait
    this.calledAt = timer.now()
    this.place = new Place(fiber, this.calledAt.monotonic, this.wait, options.outageBudget, request.part)
    const budget = options.operationTimeout
    this.call = { backend: backend.name, operation: "acquire", key, budget, isBounded: isBounded.acquire }
  }

  enter(): Outcome {
    const { request: { backendState, options }, place, queue } = this
    backendState.begin()
    place.servedBefore = queue.served
    // Nothing happened between the call and its first attempt, so one clock reading serves both.
    if (queue.isFree) {
      queue.enter(place)
      return this.attemptAt(this.calledAt)
    }
    if (this.wait <= 0) {
      return place.part === undefined || queue.holdsBackParts ? this.waitForRelease : this.outOfTurn(this.calledAt)
    }
    if (queue.parked >= options.maxWaiters) return Effect.fail(contended(this, "QueueFull"))
    this.startWaiting()
    if (options.handOver > 0) place.take = (grant, of, now) => this.take(grant, of, now)
    queue.enter(place)
    return this.inLine
  }

  // ---------------------------------------------------------------------------
  // in line, behind others
  // ---------------------------------------------------------------------------

  private get inLine(): Outcome {
    const { place, queue, request: { timer } } = this
    return Effect.matchEffect(this.park, {
      onSuccess: () => {
        if (this.received !== undefined) return this.handedOver(this.received)
        return place.isInvited || queue.mayFit(place.part) ? this.attemptAt(timer.now()) : this.retry
      },
      onFailure: (error) => {
        if (place.state !== "parked") return Effect.fail(error)
        const reason = error._tag === "LockContended" ? error.reason : "WaitOver"
        // However short its wait, a caller gets the time that the turn has for finding a connection.
        const mayHear = reason === "ScheduleOver" || (queue.isUndecided && queue.isTurnDelayed)
        if (!mayHear && !queue.mayFit(place.part)) return Effect.fail(error)
        queue.leave(place)
        this.wait = 0
        place.isInvited = false
        return queue.mayFit(place.part) ? this.askLast(reason) : this.refuse(reason)
      }
    })
  }

  /**
   * Waits for the turn, or for an invitation to ask alongside it. Waiting locally counts as a refusal, so a caller's own
   * schedule is stepped meanwhile.
   */
  private get park(): Effect.Effect<void, AcquireError> {
    return Effect.suspend(() => {
      const { woken } = this.place
      if (woken !== undefined) return woken === "turn" ? Effect.void : Effect.fail(woken)
      if (this.place.isInvited) return Effect.void
      const left = this.place.until - this.monotonic()
      if (left <= Lease.roundOff) return Effect.fail(waitOver(this))
      if (!this.request.options.ownSchedule) return Effect.andThen(this.wokenWithin(left), this.park)
      this.refusals++
      return Effect.flatMap(
        this.nextDelay,
        (delay) => Effect.andThen(this.wokenWithin(Math.min(left, delay)), this.park)
      )
    })
  }

  /**
   * An attempt alongside the turn got no part. The caller keeps its place and starts afresh: a backend may retire the
   * owner id of an attempt that does not wait, and a parked caller must hold nothing that it does not know of.
   */
  private get backInLine(): Outcome {
    return Effect.flatMap(this.mayHold ? this.release() : Effect.void, () => {
      this.ownerId = this.request.fiber.getRef(OwnerIds)()
      this.mayHold = this.unanswered = this.place.isInvited = false
      return this.inLine
    })
  }

  /** The waiting has ended behind callers that are being served. They are no contention, so it still asks once. */
  private askLast(reason: LockContended["reason"]): Outcome {
    return Effect.catchTag(
      this.outOfTurn(this.request.timer.now()),
      "LockContended",
      () => Effect.fail(contended(this, reason))
    )
  }

  /** A part may fit alongside others, so it can ask out of turn. A private queue keeps its replies from the waiters. */
  private outOfTurn(now: Lease.Stamp): Outcome {
    this.queue = LocalQueue.of(new Map(), this.request.key)
    return this.attemptAt(now)
  }

  /** A caller that does not wait may still wait for a release in flight, if nothing else is ahead of it. */
  private get waitForRelease(): Outcome {
    const { place, queue } = this
    const refused = Effect.suspend(() => this.refuse("WaitOver"))
    if (queue.parked > 0 || queue.grant === undefined || queue.grant.isInUse) return refused
    queue.enter(place)
    return Effect.flatMap(this.wokenWithin(2 * this.request.options.operationTimeout), (): Outcome => {
      if (place.woken === undefined) return refused
      return place.woken === "turn" ? this.attemptAt(this.request.timer.now()) : Effect.fail(place.woken)
    })
  }

  /** Ends a call that others are ahead of. If nobody knows yet whether the lock is taken, it first waits to hear that. */
  private refuse(reason: LockContended["reason"]): Outcome {
    const { call, place, queue, request: { fiber, ifAvailable, backendState, key } } = this
    const refused = Effect.suspend(() => ifAvailable ? Effect.undefined : Effect.fail(contended(this, reason)))
    const failure = queue.grant?.isInUse === true || wasRefusedInTime(this) ? undefined : failureOfTurn(this)
    if (failure !== undefined) return Effect.fail(failure)
    if (!queue.isUndecided || queue.hasBeenHeldSince(place)) return refused
    const heard = signalWithin<News>(backendState, place.since + leastWaitToSend(call) - this.monotonic(), (signal) => {
      if (!queue.isUndecided) signal(queue.outage?.error ?? (queue.isFree ? "left" : "taken"))
      return queue.listen((news) => fiber.currentDispatcher.scheduleTask(() => signal(news), 0))
    })
    return Effect.flatMap(this.restore(heard), (news = queue.isFree ? "left" : unanswered(this)): Outcome => {
      if (news !== "left") return news === "taken" ? refused : Effect.fail(news)
      this.queue = LocalQueue.of(backendState.queues, key)
      if (!this.queue.isFree) return this.refuse(reason)
      this.queue.enter(place)
      return this.attemptAt(this.request.timer.now())
    })
  }

  private wokenWithin(millis: number): Effect.Effect<void> {
    const { place } = this
    return this.restore(signalWithin<void>(this.request.backendState, millis, (signal) => {
      if (place.woken !== undefined || place.isInvited) signal()
      place.wake = () => signal()
      return () => {
        place.wake = undefined
      }
    }))
  }

  // Runs on the previous holder's stack, so that the grant always has a caller that is responsible for it.
  private take(grant: Grant, of: ResolvedOptions, now: Lease.Stamp): boolean {
    const { request, ownerId, place } = this
    if (place.isInvited || grant.timer !== request.timer || !isSamePart(grant.part, request.part)) return false
    if (!isSameGrant(of, request.options)) return false
    if (place.until <= now.monotonic + Lease.roundOff) return false
    this.received = grant.leaseTo(request, place, ownerId, now)
    return true
  }

  // The process may have been paused since the hand-over. With too little trust left, release and start again.
  private handedOver(lease: HeldLease): Outcome {
    const { request, place, restore } = this
    const now = request.timer.now()
    if (lease.remainingMillis(now) > 0 && lease.grant.renewal.isFresh(now)) return Effect.succeed(lease)
    return Effect.flatMap(lease.release, () => {
      this.received = undefined
      const wait = Math.max(place.until - this.monotonic(), 0)
      return acquire({ ...request, options: { ...request.options, wait } }, restore)
    })
  }

  // ---------------------------------------------------------------------------
  // at the head of the line
  // ---------------------------------------------------------------------------

  private attemptAt(now: Lease.Stamp): Outcome {
    const { backendState: { isClosed, sendQueue }, part } = this.request
    if (sendQueue === undefined || isClosed) return this.send(now)
    const deferral = now.monotonic + Lease.roundOff >= this.pollAt ? pollDeferral : 0
    this.group = sendQueue.enter(this.call, part, now.monotonic + deferral)
    return this.group.isAdmitted ? this.send(now) : this.sendWhenAdmitted(sendQueue, this.group, now.monotonic)
  }

  /** Nothing has been sent while it waits for a connection, so that can be interrupted, and needs no release. */
  private sendWhenAdmitted(sendQueue: SendQueue, group: Group, now: number): Outcome {
    const { call, place, request: { fiber, backendState, timer } } = this
    // However short its wait, a caller waits for a first answer.
    const until = Math.max(place.until, wasRefusedInTime(this) ? 0 : place.since + leastWaitToSend(call))
    place.unsentSince = now
    if (this.wait > 0) this.startWaiting()
    return Effect.matchEffect(this.restore(sendQueue.admission(group, call, until - now)), {
      onSuccess: () => {
        const now = timer.now()
        place.unsentSince = Infinity
        place.admittedAt = now.monotonic
        return this.send(now)
      },
      onFailure: (error) => {
        this.endAttempt(false)
        if (!isOverload(error)) return this.onFailed(error)
        const verdict = overBeforeSent(this)
        if (verdict._tag === "LockBackendError") backendState.telemetry.onBackendError(fiber.context, verdict)
        return Effect.fail(verdict)
      }
    })
  }

  private endAttempt(isAnswered: boolean): void {
    const { call, group, place, request: { backendState: { sendQueue } } } = this
    if (group === undefined) return
    // A group counts as one, for its last member.
    if (place.admittedAt !== undefined && group.members === 1) {
      sendQueue!.window.onEnded(this.monotonic() - place.admittedAt, call.budget, isAnswered)
    }
    sendQueue!.leave(group, isAnswered)
    this.group = place.admittedAt = undefined
    place.unsentSince = Infinity
  }

  private send(sentAt: Lease.Stamp): Outcome {
    const { place, queue, request: { fiber, backendState, key, options, part, trace } } = this
    if (backendState.isClosed) return Effect.fail(closedError(backendState.backend.name, "acquire", key))
    // Since its invitation it may have got the turn, or the turn may have been refused.
    if (place.state === "turn") place.isInvited = false
    if (place.isInvited && (place.state === "left" || queue.isTurnStuck)) {
      this.endAttempt(false)
      return this.backInLine
    }
    const hadRoom = queue.hasRoomFor(part)
    const mayHaveHeld = this.mayHold
    this.mayHold = true
    this.partsEnded = queue.partsEnded
    const request = {
      key,
      ownerId: this.ownerId,
      ttl: Duration.millis(options.ttl),
      budget: Duration.millis(this.call.budget),
      metadata: trace?.ask() ?? options.metadata,
      willWait: this.wait > 0 && !place.isInvited,
      follows: place.isInvited,
      part
    }
    return callUninterruptibly(
      backendState,
      this.call,
      () => backendState.backend.tryAcquire(request),
      (reply) => {
        this.endAttempt(true)
        backendState.outage.onAnswered(fiber.context)
        if (isAcquired(reply)) return this.onAcquired(reply, sentAt)
        if (!isHeld(reply)) return this.onFailed(unknownReply(this.call))
        place.wasRefused = !place.isInvited
        if (hadRoom || place.isInvited) queue.stopInviting()
        // A fair backend has queued a caller that will wait.
        this.mayHold = this.unanswered || request.willWait
        return this.onHeld(reply)
      },
      (error) => {
        this.endAttempt(false)
        // This attempt had no effect and needs no release, but an earlier one may.
        if (error.outcome === "none") this.mayHold = mayHaveHeld
        else this.unanswered = true
        return this.onFailed(error)
      }
    )
  }

  private onAcquired(reply: Acquired, sentAt: Lease.Stamp): Outcome {
    const { request, ownerId, place, unanswered } = this
    // The backend began to close while the attempt was in flight: no work may start now.
    if (request.backendState.isClosed) return Effect.fail(closedError(this.call.backend, "acquire", request.key))
    const now = request.timer.now()
    const queue = place.state === "turn" ? this.queue : LocalQueue.of(request.backendState.queues, request.key)
    const grant = new Grant(request, queue, place, { reply, ownerId, sentAt, unanswered }, now)
    if (grant.renewal.isFresh(now)) return Effect.succeed(grant.leaseTo(request, place, ownerId, now))
    return Effect.flatMap(grant.refreshed(this.restore), (result) => {
      if (result === "fresh") return Effect.succeed(grant.leaseTo(request, place, ownerId, request.timer.now()))
      return result === "taken" ? this.onHeld(heldByUnknown) : this.onFailed(timedOut(this.call))
    })
  }

  private onHeld(reply: Held): Outcome {
    this.refusals++
    this.request.trace?.onHeld(reply.holders)
    this.queue.outage = undefined
    this.queue.refusedBy = reply.holders
    this.queue.refusedAt = this.monotonic()
    this.queue.tell("taken")
    if (this.place.isInvited) return this.backInLine
    if (this.request.ifAvailable) return Effect.undefined
    if (this.isWaitOver(this.monotonic())) return Effect.fail(waitOver(this))
    this.startWaiting()
    return Effect.flatMap(this.nextDelay, (delay) => {
      // A lease that is not renewed is free at its expiry: never sleep past that.
      const free = Option.match(reply.retryAfter, { onNone: () => Infinity, onSome: (d) => Duration.toMillis(d) + 1 })
      // Each attempt is a step of the schedule, and the caller's own may have few.
      const soon = reply.pollWithin === undefined || this.request.options.ownSchedule
        ? Infinity
        : Duration.toMillis(reply.pollWithin)
      this.pollAt = reply.pollWithin === undefined ? this.monotonic() + Math.min(delay, free) : Infinity
      this.wakeUps ??= new WakeUps(this.request, this.ownerId)
      return Effect.andThen(this.pause(Math.min(delay, free, soon), this.wakeUps), this.retry)
    })
  }

  private onFailed(error: LockBackendError): Outcome {
    const { request, place, queue } = this
    const now = this.monotonic()
    request.backendState.telemetry.onBackendError(request.fiber.context, error)
    queue.outage = { since: queue.outage?.since ?? now, error }
    // Each caller has its own outage budget, even behind a caller with a longer one.
    queue.failParked(now)
    queue.tell(error)
    if (!error.isRetryable) return Effect.fail(error)
    if (place.isInvited) return this.backInLine
    const delay = pauseAfter(error, request.fiber.context, this.failures++)
    if (this.wait <= 0) {
      return isRefusal(error) ? this.retryRefused(error, now + delay) : Effect.fail(error)
    }
    if (this.isWaitOver(now)) return Effect.fail(waitOver(this))
    const outageLeft = request.options.outageBudget - (now - Math.max(queue.outage.since, place.since))
    if (outageLeft <= Lease.roundOff) return Effect.fail(error)
    this.startWaiting()
    request.backendState.outage.onFailed(request, error, Math.min(outageLeft, place.until - now))
    return Effect.andThen(this.pause(Math.min(delay, outageLeft), undefined), this.retry)
  }

  // A caller that does not wait for the lock still waits for an answer. One that tries once an hour would otherwise meet
  // an expired session every time.
  private retryRefused(error: LockBackendError, at: number): Outcome {
    const { request, calledAt } = this
    if (at >= calledAt.monotonic + request.options.operationTimeout) return Effect.fail(error)
    const sleep = signalWithin<void>(request.backendState, at - this.monotonic(), () => () => {})
    return Effect.andThen(this.restore(sleep), Effect.suspend(() => this.attemptAt(request.timer.now())))
  }

  private get retry(): Outcome {
    return Effect.suspend(() => {
      const now = this.request.timer.now()
      return this.isWaitOver(now.monotonic) ? Effect.fail(waitOver(this)) : this.attemptAt(now)
    })
  }

  private pause(delay: number, wakeUps: WakeUps | undefined): Effect.Effect<void> {
    // If the backend sends no wake-ups, a part released by this process triggers the next attempt.
    const hasNoWakeUps = wakeUps !== undefined && this.request.backendState.backend.awaitTurn === undefined
    const mayHaveRoom = () => hasNoWakeUps && this.queue.partsEnded !== this.partsEnded
    return pause(this.request, this.queue, this.place, delay, wakeUps, mayHaveRoom, this.restore)
  }

  // ---------------------------------------------------------------------------
  // the schedule
  // ---------------------------------------------------------------------------

  /** The schedule's next delay, in milliseconds. The waiting ends when the schedule does. */
  private get nextDelay(): Effect.Effect<number, LockContended> {
    return Effect.suspend(() => {
      const { request: { timer, options: { schedule } }, step } = this
      if (step === undefined) {
        return Effect.flatMap(Schedule.toStep(schedule), (step) => {
          this.step = step
          return this.nextDelay
        })
      }
      // Creating an error with its stack costs more than the rest of a refusal.
      const refused = ignoresInput(schedule) ? undefined as never : contended(this, "ScheduleOver")
      return Pull.matchEffect(step(timer.now().wall, refused), {
        onSuccess: ([, delay]) => Effect.succeed(Duration.toMillis(delay)),
        onDone: () => Effect.fail(contended(this, "ScheduleOver")),
        onFailure: (cause) => Effect.failCause(cause)
      })
    })
  }

  // ---------------------------------------------------------------------------
  // ending
  // ---------------------------------------------------------------------------

  giveUp(exit: Exit.Exit<HeldLease | undefined, AcquireError>): Effect.Effect<void> | undefined {
    const { request: { fiber, backendState }, mayHold, received } = this
    this.endAttempt(false)
    backendState.telemetry.onGivenUp(fiber.context, exit)
    if (received !== undefined) return Effect.map(received.release, () => this.finish())
    return mayHold ? this.release(() => this.leaveQueue()) : this.leaveQueue()
  }

  /** Takes at most one operationTimeout: an interrupted caller waits only for the attempt in flight and for this. */
  private release(onOver?: () => void): Effect.Effect<void> {
    const { request: { fiber: { context }, backendState, timer, key, options, part }, ownerId, unanswered } = this
    const { operationTimeout } = options
    const retryUntil = this.monotonic() + operationTimeout
    const release = {
      key,
      ownerId,
      part,
      handle: Option.none,
      unanswered,
      operationTimeout,
      retryUntil,
      timer,
      context
    }
    // The release may outlast its caller, and the backend must stay open for it.
    backendState.begin()
    return sendRelease(backendState, release, () => {
      onOver?.()
      backendState.end()
    })
  }

  private leaveQueue(): undefined {
    this.queue.leave(this.place)
    this.finish()
  }

  /** The waiting has ended, with or without a lease. */
  finish(): undefined {
    this.wakeUps?.stop()
    this.request.backendState.end()
    this.stopWaiting?.()
  }

  private startWaiting(): void {
    this.stopWaiting ??= trackWaiter(this.request, this.queue, this)
  }

  private isWaitOver(now: number): boolean {
    return this.wait <= 0 || this.place.until <= now + Lease.roundOff
  }

  private monotonic(): number {
    return this.request.timer.now().monotonic
  }
}

/** Whether a grant made for `options` is the same as the grant that `wanted` would get. */
const isSameGrant = (options: ResolvedOptions, wanted: ResolvedOptions): boolean => {
  const [a, b] = [options.metadata, wanted.metadata]
  const names = Object.keys(a)
  return options.ttl === wanted.ttl && options.safetyMargin === wanted.safetyMargin &&
    names.length === Object.keys(b).length
    && names.every((name) => Object.hasOwn(b, name) && a[name] === b[name])
}
