/**
 * The operations that wait for one of a backend's connections. They wait here and not in the driver's pool, where they
 * would use up their timeout, count as unanswered, and stand before renewals.
 *
 * Renewals go first, then releases, then everything else. An operation counts only those in flight that are at least as
 * urgent. So attempts that hang never hold back a renewal, and at most three times the limit is in flight.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import type * as Fiber from "effect/Fiber"
import { rounded } from "../../../Holder.ts"
import { roundOff } from "../../../Lease.ts"
import { backendError, LockBackendError, TimedOut } from "../../../LockError.ts"
import type { Part } from "../../contract/parts.ts"
import type { Telemetry } from "../support/telemetry.ts"
import type { Timer } from "../support/timer.ts"
import { signalWithin, type Timers } from "../support/waitForCallback.ts"
import { AttemptWindow } from "./attemptWindow.ts"
import type { Call } from "./callTimeout.ts"

/** One operation, from `enter` on. It must `leave` once, however it ends. Only the queue changes it. */
export interface Ticket {
  readonly call: Call
  readonly timer: Timer
  readonly group: Group
  /** Since when it has been waiting for a connection, in monotonic milliseconds; `Infinity` if it is not. */
  unsentSince: number
  /** When it was sent, if it had to wait. */
  sentAt: number | undefined
}

/** Operations that are admitted together, and count as one. */
interface Group {
  readonly line: Line
  /** The key if its members are for parts of a lock, or `anyKey`. Only such a group takes in others. */
  readonly key: string | undefined
  /** Orders its line, in monotonic milliseconds. For renewals, it is when the first of their leases stops being trusted. */
  readonly until: number
  members: number
  isAdmitted: boolean
  sleepers: Set<() => void> | undefined
  previous: Group | undefined
  next: Group | undefined
}

/** The queue of one backend instance. */
export class SendQueue {
  /** How many operations the backend has answered. */
  answers = 0
  private readonly link: Timers & { readonly telemetry: Telemetry }
  private readonly limit: number
  private readonly window: AttemptWindow
  private readonly renewsTogether: boolean
  private readonly renewals = new Line()
  private readonly releases = new Line(this.renewals)
  private readonly others: Line
  private warnedAt = -Infinity

  constructor(link: SendQueue["link"], limit: number, renewsTogether: boolean) {
    this.link = link
    this.limit = limit
    this.renewsTogether = renewsTogether
    this.window = new AttemptWindow(limit)
    this.others = new Line(this.releases, this.window)
  }

  /** Admits an operation, or puts it in line by `until`. */
  enter(call: Call, timer: Timer, part: Part | undefined, until = 0): Readonly<Ticket> {
    const { key, operation } = call
    const line = operation === "renew" ? this.renewals : operation === "release" ? this.releases : this.others
    const shared = part !== undefined ? key : operation === "renew" && this.renewsTogether ? anyKey : undefined
    const group = line.join(shared, until) ?? line.open(shared, until, this.limit)
    return { call, timer, group, unsentSince: group.isAdmitted ? Infinity : timer.now().monotonic, sentAt: undefined }
  }

  /** An operation has ended, or will not be sent. */
  leave({ call, group, sentAt, timer }: Ticket, isAnswered: boolean): void {
    if (isAnswered) this.answers++
    if (--group.members > 0) return
    if (!group.isAdmitted) return group.line.remove(group)
    // A group counts as one, for its last member.
    if (call.operation === "acquire" && sentAt !== undefined) {
      this.window.onEnded(timer.now().monotonic - sentAt, call.budget, isAnswered)
    }
    group.line.inFlight--
    // Renewals that share a request would fill every connection long before they fall behind. Until then they go last.
    if (!this.renewals.hasOnly(anyKey)) this.renewals.admitUpTo(this.limit)
    this.releases.admitUpTo(this.limit)
    this.others.admitUpTo(this.limit)
    this.renewals.admitUpTo(this.limit)
  }

  /**
   * Waits until it is admitted: for at most `millis`, and only while the backend answers other operations. One
   * timeout without any answer is an outage.
   */
  admission(ticket: Ticket, millis: number): Effect.Effect<void, LockBackendError> {
    const { call, group, timer } = ticket
    return Effect.withFiber((fiber) => {
      const until = timer.now().monotonic + millis
      const wait = (left: number): Effect.Effect<void, LockBackendError> => {
        const { answers } = this
        return Effect.flatMap(this.admittedWithin(group, Math.min(call.budget, left), fiber), () => {
          const now = timer.now().monotonic
          if (group.isAdmitted) {
            ticket.unsentSince = Infinity
            ticket.sentAt = now
            return Effect.void
          }
          if (left + roundOff >= call.budget) {
            if (this.answers === answers) return Effect.fail(behindSilence(call))
            this.warn(call, fiber, now)
          }
          return until - now <= roundOff ? Effect.fail(this.overload(call, millis)) : wait(until - now)
        })
      }
      return wait(millis)
    })
  }

  /** Runs `send`, which includes its timeout, once it is admitted. Waiting for that can be interrupted. */
  through<A>(
    call: Call,
    { millis, part, timer, until }: { millis: number; part?: Part | undefined; timer: Timer; until: number },
    send: Effect.Effect<A, LockBackendError>
  ): Effect.Effect<A, LockBackendError> {
    return Effect.acquireUseRelease(
      Effect.sync(() => this.enter(call, timer, part, until)),
      (ticket) => ticket.group.isAdmitted ? send : Effect.andThen(this.admission(ticket, millis), send),
      (ticket, exit) => Effect.sync(() => this.leave(ticket, Exit.isSuccess(exit)))
    )
  }

  /** The backend closes. Only releases are still sent, so the others need not wait to learn that. */
  close(): void {
    this.others.admitAll()
  }

  /** The error of an operation that was not sent within `millis`, although the backend answers. */
  overload(call: Call, millis: number): LockBackendError {
    const after = Duration.millis(millis)
    const why = `the server answers, but ${tooMany} ${this.capacity}. ${remedy}`
    const error = notSent(call, after, `not sent within ${rounded(after)}: ${why}`)
    overloads.add(error)
    return error
  }

  private admittedWithin(group: Group, millis: number, fiber: Fiber.Fiber<unknown, unknown>): Effect.Effect<void> {
    return signalWithin<void>(this.link, millis, (signal) => {
      if (group.isAdmitted) signal()
      // Uses the scheduler: operations that fail at once would nest on one stack.
      const wake = () => fiber.currentDispatcher.scheduleTask(() => signal(), 0)
      group.sleepers ??= new Set()
      group.sleepers.add(wake)
      return () => group.sleepers?.delete(wake)
    })
  }

  // Renewals may take all connections for good, and a caller that waits forever has no other way to learn it.
  private warn({ backend, key }: Call, fiber: Fiber.Fiber<unknown, unknown>, now: number): void {
    if (now - this.warnedAt < warningInterval) return
    this.warnedAt = now
    const line = `${backend} answers, but ${tooMany} ${this.capacity}. ${remedy}`
    this.link.telemetry.logIn(fiber.context, "Warning", { key }, line)
  }

  private get capacity(): string {
    return this.limit === 1 ? "its one connection can carry" : `its ${this.limit} connections can carry`
  }
}

/**
 * How many milliseconds a caller waits for a connection, however short its own wait is. It is two timeouts, because the
 * releases of those before it go first.
 */
export const leastWaitToSend = ({ budget }: Call): number => 2 * budget

/** The error of an operation that was not sent because the backend does not answer. */
export const behindSilence = (call: Call): LockBackendError => {
  const after = Duration.millis(call.budget)
  return notSent(call, after, `not sent: earlier requests got no answer within ${rounded(after)}`)
}

/** Whether an operation failed only because it found no free connection in time. That is not an outage. */
export const isOverload = (error: unknown): boolean => error instanceof LockBackendError && overloads.has(error)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const maxMembers = 128

/** Stands for the keys of all whole locks. No lock has the empty key. */
const anyKey = ""

/** Milliseconds. */
const warningInterval = 60_000

const tooMany = "this process has more requests than"
const remedy =
  "Renewals go first. Take fewer locks at once, or give the locks a longer ttl or, except on SQLite, more connections"

const overloads = new WeakSet<LockBackendError>()

const notSent = ({ backend, key, operation }: Call, after: Duration.Duration, detail: string): LockBackendError =>
  backendError(backend, operation, key, new TimedOut({ after, detail, outcome: "none" }))

/** The waiting groups of one urgency, by `until` and then by arrival. A linked list, because any of them may leave. */
class Line {
  inFlight = 0
  private readonly moreUrgent: Line | undefined
  private readonly window: AttemptWindow | undefined
  private first: Group | undefined
  private last: Group | undefined
  /** The latest waiting group of each key. */
  private readonly latest = new Map<string, Group>()

  constructor(moreUrgent?: Line, window?: AttemptWindow) {
    this.moreUrgent = moreUrgent
    this.window = window
  }

  /** How many groups in flight are at least as urgent as this line's. */
  get load(): number {
    return this.inFlight + (this.moreUrgent?.load ?? 0)
  }

  hasRoom(limit: number): boolean {
    return this.load < limit && this.inFlight < (this.window?.size ?? limit)
  }

  /** Whether one group waits, and that is for `key`. */
  hasOnly(key: string): boolean {
    return this.first === this.last && this.first?.key === key
  }

  /** Joins the waiting group of `key`, unless that is full or would be admitted too late. */
  join(key: string | undefined, until: number): Group | undefined {
    const group = key === undefined ? undefined : this.latest.get(key)
    if (group === undefined || group.members >= maxMembers) return undefined
    if (group.until > until && !this.hasOnly(anyKey)) return undefined
    group.members++
    return group
  }

  /** A new group, which is admitted if there is room. */
  open(key: string | undefined, until: number, limit: number): Group {
    const links = { sleepers: undefined, previous: undefined, next: undefined }
    const group: Group = { line: this, key, until, members: 1, isAdmitted: false, ...links }
    if (this.hasRoom(limit)) this.admit(group)
    else this.add(group)
    return group
  }

  private add(group: Group): void {
    let before = this.last
    while (before !== undefined && before.until > group.until) before = before.previous
    this.link(group, before === undefined ? this.first : before.next)
    this.link(before, group)
    if (group.key !== undefined) this.latest.set(group.key, group)
  }

  remove(group: Group): void {
    this.link(group.previous, group.next)
    group.previous = group.next = undefined
    if (group.key !== undefined && this.latest.get(group.key) === group) this.latest.delete(group.key)
  }

  admit(group: Group): void {
    group.isAdmitted = true
    this.inFlight++
    group.sleepers?.forEach((wake) => wake())
  }

  admitUpTo(limit: number): void {
    while (this.first !== undefined && this.hasRoom(limit)) this.admitFirst(this.first)
  }

  admitAll(): void {
    while (this.first !== undefined) this.admitFirst(this.first)
  }

  private admitFirst(first: Group): void {
    this.remove(first)
    this.admit(first)
  }

  private link(earlier: Group | undefined, later: Group | undefined): void {
    if (earlier === undefined) this.first = later
    else earlier.next = later
    if (later === undefined) this.last = earlier
    else later.previous = earlier
  }
}
