/**
 * One contender per process, backend instance and key: callers queue here, and only the one that has the turn talks to
 * the backend. A caller that is granted a part passes the turn on at once, because the next one may fit too. While
 * there may be room, the callers right behind the turn are invited to ask for their parts alongside it.
 */
import type * as Effect from "effect/Effect"
import type * as Fiber from "effect/Fiber"
import type * as Scope from "effect/Scope"
import type { Holder } from "../../../Holder.ts"
import type * as Lease from "../../../Lease.ts"
import type { LockBackendError } from "../../../LockError.ts"
import { isSamePart, type Part } from "../../contract/parts.ts"
import type { Grant } from "../holding/grant.ts"
import type { HeldLease, Recipient } from "../holding/heldLease.ts"
import type { Ticket } from "../sending/sendQueue.ts"

/** Why a parked caller is woken: its turn has come, or it must give up with this error. */
export type Wake = "turn" | LockBackendError

/** How the turn's attempt ended: the lock is `taken`, here or elsewhere; it failed; or its caller has `left`. */
export type News = "taken" | "left" | LockBackendError

/**
 * One caller's place in a queue. The caller has the turn as soon as it is assigned, even before its fiber runs. So
 * every caller must `leave` when it ends, whatever its state. Only the queue changes a place.
 */
export class Place {
  previous: Place | undefined
  next: Place | undefined
  state: "parked" | "turn" | "left" = "left"
  /** Why it was woken. Stored because its fiber may not be suspended at that moment. */
  woken: Wake | undefined
  wake: (() => void) | undefined
  readonly waiter: LocalWaiter | undefined
  readonly fiber: Fiber.Fiber<unknown, unknown>
  readonly part: Part | undefined
  /** The backend has refused it. */
  wasRefused = false
  /** The backend has woken it since that refusal, and may serve those behind it too. */
  leads = false
  /** An attempt for its key has ended while it had the turn. */
  hasNews = false
  /** It asks alongside the turn, once and without waiting, and keeps its place meanwhile. */
  isInvited = false
  /** Monotonic milliseconds: when it arrived, and when its `wait` ends. */
  readonly since: number
  readonly until: number
  readonly outageBudget: number
  /** How many callers had been served here when it arrived. */
  servedBefore: number

  constructor(fiber: Place["fiber"], since: number, wait: number, outageBudget: number, of?: LocalWaiter, served = 0) {
    this.fiber = fiber
    this.waiter = of
    this.part = of?.request.part
    this.since = since
    this.until = since + wait
    this.outageBudget = outageBudget
    this.servedBefore = served
  }

  /** Calls `wake` when it is woken or invited; at once if it has been. Call the result to stop that. */
  onWake(wake: () => void): () => void {
    if (this.woken !== undefined || this.isInvited) wake()
    this.wake = wake
    return () => this.wake = undefined
  }
}

/** A caller, as those in its queue see it. Its owner id may change while it waits. */
export interface LocalWaiter extends Recipient {
  readonly place: Place
  /** Its attempt's place in the backend's send queue, until the attempt has ended. */
  readonly ticket: Ticket | undefined
  /** For how many milliseconds it would pause now if it had the turn; `undefined` if its schedule does not say. */
  delayInLine(): Effect.Effect<number | undefined>
  /** Gives it a lease that is handed over, which it takes when its fiber runs. */
  receive(lease: HeldLease): void
}

/** For this many milliseconds after another process had the lock, the lock still counts as contended. */
const contentionWindow = 1000

/** The most callers that ask alongside the turn. */
const maxInvited = 128

/** The queue of one key. */
export class LocalQueue {
  readonly key: string
  private readonly queues: Map<string, LocalQueue>
  private turn: Place | undefined
  private first: Place | undefined
  private last: Place | undefined
  parked = 0
  /** How many callers have ever been parked here. */
  arrivals = 0
  private parkedForWhole = 0
  /** How many callers had the turn and a lease, and have passed the turn on. */
  served = 0
  /** The grant of the whole lock, if the caller with the turn has one. */
  grant: Grant | undefined
  /** The parts that this process holds, each with its holder's scope. A guard has none. */
  private parts: Map<Grant, Scope.Scope | undefined> | undefined
  private partsByScope: Map<Scope.Scope, Set<Grant>> | undefined
  /** How many parts this process has released. */
  partsEnded = 0
  private permitsHeld = 0
  /** No part that this process holds has a smaller limit. */
  private smallestLimit = Infinity
  /** How many callers may ask alongside the turn: none once the room has run out, and one more for each grant. */
  private invitations = maxInvited
  /** The holders in the last conclusive reply; `undefined` if that was not a refusal. */
  refusedBy: ReadonlyArray<Holder> | undefined
  /** When that refusal came, in monotonic milliseconds. */
  refusedAt = -Infinity
  /** The last failure, and the monotonic time in milliseconds of the first one since the last conclusive reply. */
  outage: { readonly since: number; readonly error: LockBackendError } | undefined
  /** When this process last got the lock after a refusal, in monotonic milliseconds. */
  private contendedAt = -Infinity
  /** The callers that wait, with or without the turn. */
  waiters: Set<LocalWaiter> | undefined
  /** Stops the timer that logs a long wait. */
  stopWarning: (() => void) | undefined
  hasWarnedOfSelf = false
  /** Wakes the caller that has the turn from its pause, for example because others now wait behind it. */
  nudge: (() => void) | undefined

  /** Callers that wait to hear how the turn's attempt ends. */
  private listeners: Set<(news: News) => void> | undefined

  private constructor(queues: Map<string, LocalQueue>, key: string) {
    this.queues = queues
    this.key = key
  }

  /** The queue of `key`, created on demand. It is removed when it is empty and no part is held. */
  static of(queues: Map<string, LocalQueue>, key: string): LocalQueue {
    let queue = queues.get(key)
    if (queue === undefined) queues.set(key, queue = new LocalQueue(queues, key))
    return queue
  }

  get isFree(): boolean {
    return this.turn === undefined
  }

  /** Who has the lock, if this process knows. */
  get holders(): ReadonlyArray<Holder> | undefined {
    return this.grant === undefined ? this.refusedBy : [this.grant.describe()]
  }

  /** The leases that this process has of the key. */
  get leases(): ReadonlyArray<HeldLease> {
    return [this.grant, ...this.parts?.keys() ?? []].flatMap((grant) => grant?.holder ?? [])
  }

  /** Whether a caller here holds the whole lock or waits for it. */
  get hasWriter(): boolean {
    return this.parkedForWhole > 0 || (this.turn !== undefined && this.turn.part === undefined)
  }

  /** No part may ask out of turn: the whole lock is held, a caller in line wants it, or the backend refused the turn. */
  get holdsBackParts(): boolean {
    return this.grant !== undefined || this.parkedForWhole > 0 || this.turn?.wasRefused === true
  }

  /** Whether the last word on the turn's attempts was a refusal or a failure. */
  get isTurnStuck(): boolean {
    return (this.turn?.wasRefused === true && !this.turn.leads) || this.outage !== undefined
  }

  /** The turn is asking, and this process knows of no holder and no failure. */
  get isUndecided(): boolean {
    return this.turn?.hasNews === false && this.grant === undefined && this.parts === undefined &&
      this.refusedBy === undefined && this.outage === undefined
  }

  /** Calls `listener` with the next news. Call the result to stop listening. */
  listen(listener: (news: News) => void): () => void {
    this.listeners ??= new Set()
    this.listeners.add(listener)
    return () => this.listeners?.delete(listener)
  }

  /** Sets what a `nudge` calls. */
  onNudge(nudge: (() => void) | undefined): void {
    this.nudge = nudge
  }

  /** The backend has refused a caller. If its part `hadRoom` beside those of this process, other processes have the room. */
  onRefused(place: Place, hadRoom: boolean): void {
    place.wasRefused = !place.isInvited
    place.leads = false
    if (hadRoom || place.isInvited) this.invitations = 0
  }

  /** The backend has woken the turn, and would serve those behind it in the same request. */
  lead(turn: Place): void {
    turn.leads = true
    this.invitations = maxInvited
    this.invite()
  }

  /** The ticket of the turn's attempt, if invited callers must be sent with it. */
  get leadingTicket(): Ticket | undefined {
    return this.turn?.leads === true ? this.turn.waiter?.ticket : undefined
  }

  /** A caller has found the lock taken. */
  onHeld(holders: ReadonlyArray<Holder>, now: number): void {
    this.outage = undefined
    this.refusedBy = holders
    this.refusedAt = now
    this.tell("taken")
  }

  /** An attempt has failed. Returns since when attempts fail. */
  onFailed(error: LockBackendError, now: number): number {
    const { since } = this.outage = { since: this.outage?.since ?? now, error }
    this.failParked(now)
    this.tell(error)
    return since
  }

  private tell(news: News): void {
    const { listeners, turn } = this
    if (turn !== undefined) turn.hasNews = true
    this.listeners = undefined
    listeners?.forEach((listener) => listener(news))
  }

  /** Since when the turn's attempt has been waiting for a connection; `Infinity` if it is not. */
  get unsentSince(): number {
    const ticket = this.turn?.waiter?.ticket
    return ticket?.isSent === false ? ticket.since : Infinity
  }

  /** Whether `part` fits beside the parts that this process holds. */
  hasRoomFor(part: Part | undefined): boolean {
    return part !== undefined && this.permitsHeld + part.permits <= part.limit
  }

  /** Whether `part` also keeps to the limits of these parts. */
  fitsEveryLimit(part: Part): boolean {
    return this.permitsHeld + part.permits <= Math.min(part.limit, this.smallestLimit)
  }

  /** Whether nothing that this process knows stands in the way of `part`. */
  mayFit(part: Part | undefined): boolean {
    return this.hasRoomFor(part) && !this.holdsBackParts && !this.isTurnStuck && this.refusedBy === undefined
  }

  /** Whether the turn is free, or its caller wants exactly this part. */
  isTurnFor(part: Part): boolean {
    return this.turn === undefined || isSamePart(this.turn.part, part)
  }

  /** Takes the turn if it is free, else the last place in the line. */
  enter(place: Place): void {
    place.servedBefore = this.served
    if (this.turn === undefined) {
      this.turn = place
      place.state = "turn"
      return
    }
    place.state = "parked"
    place.previous = this.last
    if (this.last === undefined) this.first = place
    else this.last.next = place
    this.last = place
    this.parked++
    this.arrivals++
    if (place.part === undefined) this.parkedForWhole++
    if (this.parked === 1) this.nudge?.()
    this.invite()
  }

  // It stops at the first caller that does not fit with those before it, so nobody is invited past a writer.
  private invite(): void {
    const ofTurn = this.turn?.part
    if (ofTurn === undefined || this.isTurnStuck) return
    let permits = this.permitsHeld + ofTurn.permits
    let limit = ofTurn.limit
    for (let place = this.first, left = this.invitations; place?.part !== undefined && left > 0; place = place.next) {
      permits += place.part.permits
      limit = Math.min(limit, place.part.limit)
      if (permits > limit) return
      left--
      if (place.isInvited) continue
      place.isInvited = true
      resume(place)
    }
  }

  uninvite(place: Place): void {
    place.isInvited = false
  }

  /** Gives up a place; a turn passes to the next in line. Idempotent. */
  leave(place: Place): void {
    if (place.state === "parked") {
      this.unlink(place)
    } else if (place.state === "turn") {
      if (this.grant !== undefined) this.served++
      this.grant = undefined
      this.nudge = undefined
      this.turn = this.first
      if (this.turn === undefined) this.tell("left")
      else {
        this.unlink(this.turn)
        this.turn.state = "turn"
        wakeUp(this.turn, "turn")
      }
    }
    place.state = "left"
    this.invite()
    this.removeIfEmpty()
  }

  /** Records a grant to the caller at `place`. If that caller has the turn, earlier refusals and failures are void. */
  begin(grant: Grant, place: Place, now: Lease.Stamp): void {
    if (place.wasRefused) this.contendedAt = now.monotonic
    if (grant.part === undefined) this.grant = grant
    else this.beginPart(grant, grant.part)
    this.tell("taken")
    if (place.state !== "turn") return
    this.outage = this.refusedBy = undefined
    if (grant.part !== undefined) this.served++
  }

  private beginPart(grant: Grant, { limit, permits }: Part): void {
    this.smallestLimit = this.parts === undefined ? limit : Math.min(this.smallestLimit, limit)
    this.parts ??= new Map()
    this.parts.set(grant, undefined)
    this.permitsHeld += permits
    this.invitations = Math.min(this.invitations + 1, maxInvited)
  }

  /** Records the scope of a grant's new holder, if it is a part. */
  movePart(grant: Grant, scope: Scope.Scope | undefined): void {
    if (this.parts?.has(grant) !== true) return
    const before = this.parts.get(grant)
    if (before !== undefined) {
      const others = this.partsByScope!.get(before)!
      others.delete(grant)
      if (others.size === 0) this.partsByScope!.delete(before)
    }
    this.parts.set(grant, scope)
    if (scope === undefined) return
    this.partsByScope ??= new Map()
    this.partsByScope.set(scope, (this.partsByScope.get(scope) ?? new Set<Grant>()).add(grant))
  }

  /** The parts that were taken in `scope`. It does not search the others, which may be very many readers. */
  partsIn(scope: Scope.Scope): ReadonlyArray<Grant> {
    return [...this.partsByScope?.get(scope) ?? []]
  }

  /** Whether others are known to want the lock. */
  isContended(now: Lease.Stamp): boolean {
    return now.monotonic - this.contendedAt < contentionWindow
  }

  /** A grant is over. If it was a part, the caller that has the turn may fit now. */
  end(grant: Grant): void {
    if (this.grant === grant && grant.holder === undefined) this.grant = undefined
    this.movePart(grant, undefined)
    if (this.parts?.delete(grant) !== true) return
    if (this.parts.size === 0) this.parts = undefined
    this.partsEnded++
    this.permitsHeld -= grant.part!.permits
    if (this.grant === undefined) this.nudge?.()
    this.invite()
    this.removeIfEmpty()
  }

  // Replies to callers that have left do not apply to later callers.
  private removeIfEmpty(): void {
    if (this.turn !== undefined) return
    this.outage = this.refusedBy = undefined
    if (this.parts === undefined && this.queues.get(this.key) === this) this.queues.delete(this.key)
  }

  /** The caller that has the turn and no lease yet, otherwise the first in line. */
  get oldestWaiter(): Place | undefined {
    return this.grant === undefined ? this.turn : this.first
  }

  /** The waiter that a grant of `part` may be handed to. It passes those that are asking for the same part right now. */
  nextFor(part: Part | undefined): Place | undefined {
    let place = this.first
    while (place?.isInvited === true && isSamePart(place.part, part)) place = place.next
    return place
  }

  /** The next waiter has taken the holder's grant, and gets its turn too. A holder of a part has no turn to give. */
  handOver(from: Place | undefined, to: Place): void {
    this.served++
    this.unlink(to)
    to.state = from?.state ?? "left"
    if (from?.state === "turn") {
      from.state = "left"
      this.nudge = undefined
      this.turn = to
    }
    wakeUp(to, "turn")
  }

  /** Whether a caller in this process held the lock while `place` waited. */
  hasBeenHeldSince(place: Place): boolean {
    return this.grant !== undefined || this.served > place.servedBefore
  }

  /**
   * Fails every waiter whose outage budget is spent. Otherwise they would fail one by one, each after its own attempt.
   */
  failParked(now: number): void {
    const { outage } = this
    if (outage === undefined) return
    for (let place = this.first; place !== undefined;) {
      const next: Place | undefined = place.next
      if (now - Math.max(place.since, outage.since) >= place.outageBudget) this.failWaiter(place, outage.error)
      place = next
    }
  }

  /** Fails every waiter with `error`, and wakes the caller that has the turn from its pause. */
  close(error: LockBackendError): void {
    while (this.first !== undefined) this.failWaiter(this.first, error)
    this.tell(error)
    this.nudge?.()
  }

  private failWaiter(place: Place, error: LockBackendError): void {
    this.unlink(place)
    place.state = "left"
    wakeUp(place, error)
  }

  private unlink(place: Place): void {
    if (place.previous === undefined) this.first = place.next
    else place.previous.next = place.next
    if (place.next === undefined) this.last = place.previous
    else place.next.previous = place.previous
    place.previous = undefined
    place.next = undefined
    this.parked--
    if (place.part === undefined) this.parkedForWhole--
  }
}

const wakeUp = (place: Place, reason: Wake): void => {
  place.woken = reason
  resume(place)
}

// Uses the scheduler: resuming on the releasing fiber's stack would nest ten thousand waiters that hand over to each
// other.
const resume = (place: Place): void => place.fiber.currentDispatcher.scheduleTask(() => place.wake?.(), 0)
