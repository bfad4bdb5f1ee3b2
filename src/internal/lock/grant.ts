/**
 * This process's hold on a lock, or on a part of it, from the backend's reply until the reply to its release.
 *
 * One grant serves callers of this process in turn, each with its own lease. During a cooldown it serves no caller.
 * `onDue` makes every timed decision: a renewal, the loss of the lease, the end of a cooldown, and a release that can
 * no longer wait for the work under a lost lease.
 */
import * as Context from "effect/Context"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Fiber from "effect/Fiber"
import * as Option from "effect/Option"
import * as Scope from "effect/Scope"
import * as Tracer from "effect/Tracer"
import { type Holder, rounded } from "../../Holder.ts"
import * as Lease from "../../Lease.ts"
import type { Acquired } from "../../LockBackend.ts"
import type { LockLost } from "../../LockError.ts"
import type { ResolvedOptions } from "../../LockOptions.ts"
import { isSamePart, type Part, reader } from "../contract/parts.ts"
import type { Restore } from "./acquire.ts"
import type { BackendState } from "./backendState.ts"
import { ignoreThrows } from "./catchThrows.ts"
import { HeldLease, holderOf } from "./heldLease.ts"
import type { LocalQueue, LockRequest, Place } from "./localQueue.ts"
import { Renewal } from "./renewal.ts"
import { sendRelease } from "./sendRelease.ts"
import type { Timer, TimerEntry } from "./timer.ts"
import { signalWithin } from "./waitForCallback.ts"

/** The backend's reply, and the attempt that it answers. */
export interface Granted {
  readonly reply: Acquired
  readonly ownerId: string
  /** Read before the request that set the lease was sent. */
  readonly sentAt: Lease.Stamp
  /** An earlier attempt with this owner id got no answer. */
  readonly unanswered: boolean
}

/** The most hand-overs of one grant. A backend may reserve fewer fencing tokens than this. */
const maxHandOvers = 63
/** The most hand-overs when other processes are known to want the lock. */
const mostIfContended = 9
/**
 * For how many milliseconds it is handed over then. One of n permits may stay n times as long, because a waiter can take
 * any of the others. A reader may not: a writer waits for all of them.
 */
const longestIfContended = (part: Part | undefined): number =>
  part === undefined || isSamePart(part, reader) ? 50 : 50 * part.limit / part.permits
/** The next waiter in this process yields to other processes for at least this many milliseconds. */
const minYield = 5

/** One grant. A mutable class, because one is created for every acquisition. */
export class Grant implements TimerEntry {
  readonly backendState: BackendState
  readonly timer: Timer
  readonly queue: LocalQueue
  readonly key: string
  readonly ownerId: string
  /** `undefined` for the whole lock. */
  readonly part: Part | undefined
  readonly ttl: number
  dueAt = 0
  heapIndex = -1
  /** The current holder's lease; `undefined` during a cooldown. */
  holder: HeldLease | undefined
  /** How many callers had this grant before the current one. */
  handOvers = 0
  readonly renewal: Renewal
  options: ResolvedOptions
  context: Context.Context<never>
  heldSince: Lease.Stamp
  private readonly granted: Granted
  private readonly since: Lease.Stamp
  private readonly isContended: boolean
  private turn: Place
  /**
   * `new`: no caller has had it yet. `due`: trust has ended, and the release waits for the work under the lease.
   * `sent`: the release is in flight.
   */
  private state: "new" | "held" | "cooldown" | "due" | "sent" | "over" = "new"
  /** When the cooldown ends, in monotonic milliseconds. */
  private cooldownUntil = Infinity
  /** How long the backend keeps the lock closed after the release, in milliseconds. */
  private closedFor: number | undefined
  /** Set by `close`, which waits for the work under the lease and then sends the release itself. */
  private onUnused: (() => void) | undefined
  /** How long a release is retried after the lease has ended, in milliseconds. Only `close` leaves time for that. */
  private retryAfterEnd = 0
  private hasPassedTurn = false
  /** Another process took the lock before any caller had this grant. */
  private isTaken = false
  private waiters: Set<() => void> | undefined

  constructor(request: LockRequest, queue: LocalQueue, turn: Place, granted: Granted, now: Lease.Stamp) {
    const { caller, backendState, timer, options, part } = request
    const { ownerId, reply, sentAt } = granted
    this.backendState = backendState
    this.timer = timer
    this.queue = queue
    this.key = queue.key
    this.ownerId = ownerId
    this.part = part
    this.ttl = options.ttl
    this.granted = granted
    this.turn = turn
    this.options = options
    this.context = caller
    this.since = this.heldSince = now
    this.renewal = new Renewal(this, reply, sentAt, now)
    queue.begin(this, turn, now)
    this.isContended = queue.isContended(now)
    backendState.leases.add(this)
  }

  /** Makes the caller of `request` the holder. */
  leaseTo(request: LockRequest, turn: Place, callId: string, now: Lease.Stamp): HeldLease {
    const { backendState, granted: { reply } } = this
    this.state = "held"
    this.turn = turn
    this.options = request.options
    this.heldSince = now
    const lease = this.holder = new HeldLease(this, request, callId, now)
    this.queue.movePart(this, request.scope)
    this.context = lease.context
    if (this.handOvers > 0) this.renewal.replan()
    else if (this.part !== undefined) this.passTurn()
    this.schedule(now)
    backendState.telemetry.onAcquired(lease, now.monotonic - turn.since)
    if (backendState.isNewlyDegraded(reply)) {
      lease.warn(`lock ${JSON.stringify(this.key)} was granted, but degraded: ${reply.degraded}`)
    }
    return lease
  }

  /** The holder's fencing token; a grant comes with several. Parts have none, because their holders have no order. */
  get fencingToken(): Option.Option<bigint> {
    if (this.part !== undefined) return Option.none()
    const { granted: { reply: { fencingToken } }, handOvers } = this
    return handOvers === 0 ? fencingToken : Option.map(fencingToken, (first) => first + BigInt(handOvers))
  }

  /**
   * Renews a grant that arrived with too little trust left, before any caller has it. `fresh`: it may be used now.
   * Otherwise it is dropped without a release, and the caller has to ask again. `taken`: another process has the lock
   * by now. An interruption, which `restore` lets through, drops it too.
   */
  refreshed(restore: Restore): Effect.Effect<"fresh" | "late" | "taken"> {
    const { renewal } = this
    const renewed = Effect.andThen(Effect.sync(() => renewal.start()), renewal.settled)
    const drop = () => {
      this.forget()
      return renewal.inFlight === undefined ? Effect.void : Fiber.interrupt(renewal.inFlight)
    }
    return Effect.map(Effect.onInterrupt(restore(renewed), drop), () => {
      const isFresh = this.isLive && renewal.isFresh(this.timer.now())
      if (isFresh) return "fresh"
      this.forget()
      return this.isTaken ? "taken" : "late"
    })
  }

  private forget(): void {
    this.state = "over"
    if (this.queue.grant === this && this.holder === undefined) this.queue.grant = undefined
    this.timer.cancel(this)
    this.backendState.leases.delete(this)
    this.queue.endPart(this)
  }

  /** It has not ended: no release is due or sent. */
  get isLive(): boolean {
    return this.state === "new" || this.state === "held" || this.state === "cooldown"
  }

  /** It is trusted or in a cooldown, or the work under it is still running. Otherwise its release is in flight. */
  get isInUse(): boolean {
    return (this.state === "held" && this.holder!.remainingMillis() > 0) || this.state === "cooldown" ||
      this.state === "due"
  }

  /** The holder, as the waiters behind it see it. */
  describe(): Holder {
    if (this.holder !== undefined) return this.holder.describe()
    const { granted: { reply: { fencingToken } }, options: { metadata }, ownerId } = this
    const left = this.cooldownUntil - this.timer.now().monotonic
    return { ...holderOf({ ownerId, fencingToken, metadata }, this.heldSince, left), rests: true }
  }

  // ---------------------------------------------------------------------------
  // time
  // ---------------------------------------------------------------------------

  onDue(now: Lease.Stamp): void {
    const { renewal } = this
    if (this.state === "due") return this.sendDueRelease(now)
    if (now.monotonic + Lease.roundOff >= this.cooldownUntil) return this.lose("Released", now)
    if (renewal.remaining(now) <= Lease.roundOff) return this.lose("Expired", now)
    if (renewal.untilOverdue(now) <= Lease.roundOff) this.holder?.setJeopardy(true)
    if (renewal.nextAt <= now.monotonic + Lease.roundOff) renewal.start()
    if (this.isLive) this.dueAt = this.nextDue(now)
  }

  private nextDue(now: Lease.Stamp): number {
    const { holder, renewal, cooldownUntil } = this
    const untilOverdue = holder?.inJeopardy === false ? renewal.untilOverdue(now) : Infinity
    return Math.min(now.monotonic + Math.min(renewal.remaining(now), untilOverdue), renewal.nextAt, cooldownUntil)
  }

  /** Updates the timer after one of the deadlines has changed. */
  schedule(now: Lease.Stamp): void {
    if (!this.isLive) return
    this.dueAt = this.nextDue(now)
    this.timer.schedule(this, now)
  }

  // ---------------------------------------------------------------------------
  // the end
  // ---------------------------------------------------------------------------

  /** Ends trust. Even after a loss one conditional release is sent, once the work under the lease has ended. */
  lose(reason: LockLost["reason"], now = this.timer.now()): void {
    if (!this.isLive) return
    if (this.state === "new") {
      // An unanswered attempt of the same caller may be the one that has taken it.
      this.isTaken = reason === "Taken" && !this.granted.unanswered
      return this.forget()
    }
    this.end(reason, now)
    if (!this.isUsed) return this.sendDueRelease(now)
    // The work may have ended as soon as it was notified.
    if (this.state !== "due") return
    // Release at the latest when our last request can no longer keep the lease alive.
    this.dueAt = this.renewal.lastSentAt + this.ttl
    this.timer.schedule(this, now)
  }

  private end(reason: LockLost["reason"], now: Lease.Stamp, then: "due" | "sent" | "cooldown" = "due"): void {
    // Set before notifying: listeners release the lease too, and one release is enough.
    this.state = then
    this.timer.cancel(this)
    if (this.holder !== undefined) this.holder.end(reason, now)
    else if (reason !== "Released" && reason !== "BackendClosed") {
      const left = rounded(Duration.millis(this.cooldownUntil - now.monotonic))
      this.warn(`${this.label} should have stayed closed for another ${left}, but was lost (${reason})`)
    }
  }

  private get isUsed(): boolean {
    return this.holder !== undefined && this.holder.uses > 0
  }

  /** The work under the lease has ended. */
  onUnusedBy(lease: HeldLease): void {
    if (lease !== this.holder) return
    if (this.onUnused !== undefined) this.onUnused()
    else this.sendDueRelease(this.timer.now())
  }

  private sendDueRelease(now: Lease.Stamp): void {
    if (this.state !== "due" || this.onUnused !== undefined) return
    this.state = "sent"
    this.fork(this.sendRelease(now, 0))
  }

  /**
   * The holder is done: ends its lease, then hands the grant to the next waiter or releases it. Waits until the release
   * is answered or its time is up. Idempotent.
   */
  release(lease: HeldLease): Effect.Effect<void> {
    return Effect.suspend(() => {
      // The grant has been handed over, or is in a cooldown.
      if (lease !== this.holder) return Effect.void
      const { awaitRelease, handOver } = this.options
      const now = this.timer.now()
      const retryFor = this.retryFor(now)
      // Reading the remaining trust may have found the lease expired, which sends the release or makes it due.
      if (this.isReleaseSent) return this.releaseDone(2 * this.options.operationTimeout)
      const mayHandOver = lease.mayHandOver && lease.ended === undefined && !lease.isUsed &&
        this.closedFor === undefined
      if (lease.ended === undefined) this.end("Released", now, "sent")
      this.state = "sent"
      if (mayHandOver && this.tryHandOver(now)) return Effect.void
      const mayLoop = mayHandOver && !awaitRelease && handOver > 0 && this.renewal.inFlight === undefined &&
        this.part === undefined
      const sent = mayLoop ? this.releaseUnlessReacquired(retryFor) : this.sendRelease(now, retryFor)
      this.onUnused?.()
      return awaitRelease ? sent : Effect.sync(() => this.fork(sent))
    })
  }

  /**
   * Ends the lease, and sends the release once the work under it has ended. It waits for the remaining trust, at most
   * two operation timeouts. Work that takes longer keeps the lock until its ttl is over.
   */
  get close(): Effect.Effect<void> {
    return Effect.suspend(() => {
      const now = this.timer.now()
      const retryFor = this.retryFor(now)
      if (this.isReleaseSent) return this.releaseDone(Infinity)
      const cooldown = this.state === "held" ? this.holder!.cooldownAfter(Exit.interrupt(), now) : 0
      if (cooldown > 0 && this.canClose) this.closedFor = cooldown
      this.onUnused = () => {}
      this.retryAfterEnd = retryFor
      if (this.isLive) this.end("BackendClosed", now)
      const unused = signalWithin<void>(this.backendState, retryFor, (signal) => {
        this.onUnused = () => signal()
        // Interrupting the work may have ended it, and sent the release.
        if (!this.isUsed || this.isReleaseSent) signal()
        return () => {}
      })
      return Effect.flatMap(unused, () => {
        if (this.isReleaseSent) return this.releaseDone(Infinity)
        this.state = "sent"
        if (this.isUsed) return Effect.sync(() => this.onReleased())
        return Effect.andThen(this.sendRelease(this.timer.now(), retryFor), this.releaseDone(Infinity))
      })
    })
  }

  private get isReleaseSent(): boolean {
    return this.state === "sent" || this.state === "over"
  }

  private retryFor(now: Lease.Stamp): number {
    if (this.state !== "held" && this.state !== "cooldown") return this.retryAfterEnd
    const left = this.state === "held" ? this.holder!.remainingMillis(now) : this.renewal.remaining(now)
    // An interrupted waiter may have spent one of its two timeouts on the attempt that got this lease.
    const timeouts = this.holder?.hasReachedCaller === false ? 1 : 2
    return Math.min(Math.max(left, 0), timeouts * this.options.operationTimeout)
  }

  private sendRelease(now: Lease.Stamp, retryFor: number): Effect.Effect<void> {
    const { closedFor, context, granted: { unanswered }, backendState, timer, key, ownerId, part, renewal } = this
    const { inFlight } = renewal
    timer.cancel(this)
    const handle = () => Option.some(renewal.handle)
    const { operationTimeout } = this.options
    // Two releases may take as long as one.
    const isTwo = unanswered && closedFor !== undefined
    const retryUntil = now.monotonic + (isTwo ? Math.max(retryFor, operationTimeout) : retryFor)
    const release = { key, ownerId, part, handle, unanswered, closedFor, operationTimeout, retryUntil, timer, context }
    const send = sendRelease(backendState, release, () => this.onReleased())
    // The next waiter is woken in a separate task, so its request comes right after this release.
    if (inFlight === undefined && backendState.backend.capabilities.ordered === true) this.passTurn()
    // Cancel a renewal in flight first, so that it does not arrive after the release.
    return inFlight === undefined ? send : Effect.andThen(Fiber.interrupt(inFlight), send)
  }

  private onReleased(): void {
    this.forget()
    this.passTurn()
    this.notifyWaiters()
    // A lost lease must leave nothing behind in a long-lived scope.
    const { ended, ownScope } = this.holder ?? {}
    if (ended !== "Released" && ownScope !== undefined) this.fork(Scope.close(ownScope, Exit.void))
  }

  private fork(effect: Effect.Effect<void>): void {
    Effect.runForkWith(this.context)(effect, { uninterruptible: true })
  }

  private notifyWaiters(): void {
    for (const resume of this.waiters ?? []) ignoreThrows(resume)
    this.waiters = undefined
  }

  /** Waits until the release has ended, for at most `millis`. */
  private releaseDone(millis: number): Effect.Effect<void> {
    return signalWithin<void>(this.backendState, millis, (signal) => {
      if (this.state === "over") signal()
      const done = () => signal()
      this.waiters ??= new Set()
      this.waiters.add(done)
      return () => this.waiters?.delete(done)
    })
  }

  // ---------------------------------------------------------------------------
  // hand-over, yielding and cooldown
  // ---------------------------------------------------------------------------

  /**
   * Hands the grant to the next waiter, if that waiter would get an equal grant. This saves the requests.
   *
   * Other processes wait meanwhile, so hand-overs are limited in count and in time since the grant, and more tightly
   * under contention. There is no hand-over after an unanswered attempt, whose late copy must find a tombstone. There
   * is none while a renewal fails or is overdue, which may be the first sign of a loss. A part may bypass the caller
   * that has the turn only if that caller wants the same part, so later readers never delay a writer.
   */
  private tryHandOver(now: Lease.Stamp): boolean {
    const { granted, backendState, options, part, queue, renewal, turn } = this
    const next = queue.nextFor(part)
    if (next?.take === undefined || options.handOver === 0 || granted.unanswered || backendState.isClosed) return false
    if (part !== undefined && !queue.isTurnFor(part)) return false
    if (!renewal.isHealthy(now)) return false
    const { fencing, tokensPerGrant = 1 } = backendState.backend.capabilities
    const tokens = fencing.grade === "none" || part !== undefined ? Infinity : tokensPerGrant
    if (this.handOvers >= Math.min(this.isContended ? mostIfContended : maxHandOvers, tokens - 1)) return false
    const maxMillis = Math.min(
      options.handOver,
      options.ttl / 4,
      this.isContended ? longestIfContended(part) : Infinity
    )
    if (Lease.elapsedForTrust(this.since, now) >= maxMillis) return false
    this.handOvers++
    if (!next.take(this, options, now)) {
      this.handOvers--
      return false
    }
    queue.handOver(turn, next)
    this.notifyWaiters()
    return true
  }

  // A loop asks for the same lock again in the same turn of the event loop. No caller has the lease meanwhile.
  private releaseUnlessReacquired(retryFor: number): Effect.Effect<void> {
    return Effect.andThen(
      Effect.yieldNow,
      Effect.suspend(() => {
        const now = this.timer.now()
        return this.tryHandOver(now) ? Effect.void : this.sendRelease(now, retryFor)
      })
    )
  }

  /**
   * Lets the next waiter of this process ask. If the backend has no fair queue, a local waiter would always beat those
   * of other processes. So it first yields for the time of two requests.
   */
  private passTurn(): void {
    if (this.hasPassedTurn) return
    this.hasPassedTurn = true
    const { granted: { sentAt }, backendState, options, part, queue, since, turn } = this
    if (part !== undefined || options.handOver === 0 || queue.parked === 0 || backendState.backend.capabilities.fair) {
      return queue.leave(turn)
    }
    const yieldFor = Math.max(Math.min(2 * (since.monotonic - sentAt.monotonic), options.handOver), minYield)
    const over = signalWithin<void>(backendState, yieldFor, (signal) => {
      // Called when the backend closes.
      queue.nudge = () => {
        queue.leave(turn)
        signal()
      }
      return () => {
        queue.nudge = undefined
      }
    })
    // The turn is passed on even if the caller's clock throws.
    this.fork(Effect.ensuring(over, Effect.sync(() => queue.leave(turn))))
  }

  private get canClose(): boolean {
    return this.backendState.backend.capabilities.closes === true
  }

  /** The holder is done, and no caller may get the lock for `cooldown` milliseconds. */
  startCooldown(lease: HeldLease, cooldown: number, now: Lease.Stamp): Effect.Effect<void> {
    if (this.canClose) {
      this.closedFor = cooldown
      return this.release(lease)
    }
    // The backend can't keep the lock closed, so this process keeps holding it.
    const { backendState, options } = this
    this.end("Released", now, "cooldown")
    this.holder = undefined
    this.heldSince = now
    this.cooldownUntil = now.monotonic + cooldown
    this.options = { ...options, maxHold: Infinity, renewEvery: options.renewEvery || options.ttl / 3 }
    // Leave the last holder's span, which ends before the cooldown does.
    this.context = Context.omit(Tracer.ParentSpan)(this.context) as Context.Context<never>
    this.renewal.replan()
    this.schedule(now)
    this.notifyWaiters()
    if (!backendState.hasWarnedOfCooldown) {
      backendState.hasWarnedOfCooldown = true
      this.warn(
        `${this.label} stays closed for ${rounded(Duration.millis(cooldown))} only while this process is running: `
          + `the backend ${JSON.stringify(backendState.backend.name)} can't keep a lock closed`
      )
    }
    return Effect.void
  }

  private get label(): string {
    return `lock ${JSON.stringify(this.key)}`
  }

  private warn(message: string): void {
    this.backendState.telemetry.logIn(this.context, "Warning", this, message)
  }
}
