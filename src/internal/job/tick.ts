/**
 * One tick on one machine: finds the facts, asks the rule, and does what it says, until the tick is settled.
 */
import * as Cause from "effect/Cause"
import type * as Context from "effect/Context"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import { identity } from "effect/Function"
import * as Schedule from "effect/Schedule"
import type { Holder } from "../../Holder.ts"
import type * as Lease from "../../Lease.ts"
import type { LockBackend } from "../../LockBackend.ts"
import type { LockContended } from "../../LockError.ts"
import { builtIn } from "../../LockOptions.ts"
import type { HeldLease } from "../lock/holding/heldLease.ts"
import { isOutage } from "../lock/sending/outage.ts"
import { retryThroughOutage } from "../lock/sending/retryThroughOutage.ts"
import { OwnerIds } from "../lock/support/ownerId.ts"
import { IsOneOfSeveral, IsStandingBy } from "../lock/support/telemetry.ts"
import type { Restore } from "../lock/support/waitForCallback.ts"
import { acquireOn } from "../lock/taking/request.ts"
import { isOver, runOf, runPrefix, says, type TickRecord } from "./format.ts"
import { type CallError, holderOf, leftOf } from "./holder.ts"
import * as Log from "./log.ts"
import type { Job } from "./options.ts"
import type { Entry, Recorder } from "./record.ts"
import { decide, type Facts, isOwed, type LockState } from "./rule.ts"
import type { DueTimes } from "./schedule.ts"
import { JobState, skipTick } from "./state.ts"
import { now, Watch } from "./watch.ts"
import * as WithoutRecord from "./withoutRecord.ts"

/** A job, when it is due, and how it is run. */
export interface Ticking<I, O, ES, R> {
  readonly tag: Context.Key<I, LockBackend["Service"]>
  readonly job: Job
  readonly times: DueTimes<O, ES, R>
  /** Runs the job under the lease, then `beforeEnd`, then releases the lease. */
  readonly run: (
    lease: HeldLease,
    restore: Restore,
    beforeEnd: (exit: Exit.Exit<unknown, unknown>) => Effect.Effect<void, never, I | R>
  ) => Effect.Effect<unknown, unknown, I | R>
}

/** How often a standby polls. Backends with wake-ups wake it sooner. */
const standbyPolling = builtIn(Schedule.jittered(Schedule.spaced("5 seconds")))
/** By this many milliseconds a standby that polls has found a free lock. */
const takeOverTime = 7000

/** A turn ends with whether the tick is settled. */
type Turn<R> = Effect.Effect<boolean, CallError, R>

/** One tick on one machine. Times are milliseconds. */
export class Tick<I, O, ES, R> {
  /** Ticks may have come that this machine has not seen. */
  hasLostTrack = false
  readonly watch: Watch<R>
  private readonly ticking: Ticking<I, O, ES, R>
  private readonly job: Job
  private readonly recorder: Recorder<I> | undefined
  private readonly due: number
  private readonly metadata: Schedule.Metadata
  private hasWaitedForOthers = false
  private endedAt: number | undefined

  constructor(ticking: Ticking<I, O, ES, R>, recorder: Recorder<I> | undefined, due: number, arrivedAt?: Lease.Stamp) {
    const { job, times } = ticking
    this.ticking = ticking
    this.job = job
    this.recorder = recorder
    this.due = due
    this.watch = new Watch(job, times, due, arrivedAt)
    const askedAt = Math.min(times.metadata!.now, due)
    this.metadata = { ...times.metadata!, now: askedAt, duration: Duration.millis(due - askedAt) }
  }

  /** Makes sure that the job runs, here or on another machine. Returns the time up to which ticks are settled. */
  get settle(): Effect.Effect<number, never, I | R> {
    return Effect.gen({ self: this }, function*() {
      const { due, job } = this
      const turn = this.turn.pipe(
        Effect.catch((error) => isOutage(error) ? this.turnInOutage : Effect.fail(error)),
        Effect.catchCause((cause) => Effect.as(this.missed(Log.outcome(job, Exit.failCause(cause), 0)), true))
      )
      for (let isSettled = false; !isSettled;) isSettled = yield* turn
      if (this.endedAt !== undefined) return Math.max(this.endedAt, due)
      const { now, timing } = yield* this.watch.facts(undefined)
      const tooLate = now - WithoutRecord.patienceOf(timing)
      this.hasLostTrack ||= tooLate >= timing.next
      return Math.max(tooLate, due)
    })
  }

  // ---------------------------------------------------------------------------
  // turns
  // ---------------------------------------------------------------------------

  /** Asks for the lock only if it would use it. Otherwise it looks at the holder. */
  private get turn(): Turn<I | R> {
    return Effect.gen({ self: this }, function*() {
      const { job } = this
      const facts = yield* this.readFacts()
      if (isOver(facts.record, this.due)) return yield* this.leave(undefined)
      const step = decide(facts, "free")
      const askedAt = yield* now
      if (step !== "run" && step !== "giveUp") {
        const holder = yield* holderOf(job.backendState, job.key)
        return yield* this.withoutLock(facts.record, holder === undefined ? "free" : stateOf(holder), holder, askedAt)
      }
      return yield* Effect.uninterruptibleMask((restore) =>
        Effect.matchEffect(this.ask(restore), {
          onSuccess: (lease) => Effect.ensuring(this.withLock(lease, restore), lease.release),
          onFailure: (error) =>
            error._tag === "LockContended" ? restore(this.onRefused(error, facts, askedAt)) : Effect.fail(error)
        })
      )
    })
  }

  /** Retries for as long as an answer could still lead to a run. */
  private get turnInOutage(): Turn<I | R> {
    return Effect.gen({ self: this }, function*() {
      yield* this.watch.learnTiming
      const { due, job } = this
      const { now, timing, trustLeft } = yield* this.watch.facts(undefined)
      const onTime = this.watch.isStandingBy ? trustLeft : Math.min(job.outageBudget, timing.atLeastFor / 2 || Infinity)
      const outageBudget = Math.max(onTime, Math.min(due + job.catchUp, timing.next) - now)
      return yield* retryThroughOutage(this.turn, { ...job, outageBudget }, identity)
    })
  }

  private ask(restore: Restore): Effect.Effect<HeldLease, LockContended | CallError, I> {
    const { due, job, recorder, ticking: { tag }, watch: { isStandingBy, timing } } = this
    const wait = isStandingBy ? WithoutRecord.checkIntervalOf(timing) : 0
    const options = { ...job.lock, wait, schedule: standbyPolling, handOver: 0 }
    // Where no lock stays closed, nobody reads an owner id.
    const prefix = job.closes ? runPrefix(due, recorder && (job.atLeastFor === undefined ? "soft" : "firm")) : ""
    return Effect.withFiber((fiber) => acquireOn(tag, fiber, job.key, options, false, undefined, restore)).pipe(
      Effect.map((lease) => lease!),
      Effect.updateService(OwnerIds, (random) => () => prefix + random()),
      Effect.provideService(IsOneOfSeveral, isStandingBy),
      Effect.provideService(IsStandingBy, isStandingBy)
    )
  }

  private onRefused({ holders: [holder], reason }: LockContended, before: Facts, askedAt: Lease.Stamp): Turn<I | R> {
    return Effect.gen({ self: this }, function*() {
      if (reason === "Self") return yield* this.leave(undefined)
      const { isStandingBy } = this.watch
      // A run writes the record before it closes the lock.
      const { record } = runOf(holder)?.isClosed === true ? yield* this.readFacts() : before
      const isSettled = yield* this.withoutLock(record, stateOf(holder), holder, askedAt)
      // A full queue refuses at once.
      if (!isSettled && isStandingBy && reason !== "WaitOver") yield* this.pause(Infinity)
      return isSettled
    })
  }

  /** The facts with the record as it is now. A machine that has evidence of its own can do without the record. */
  private readFacts(asOf?: Lease.Stamp): Effect.Effect<Facts, CallError, I | R> {
    return Effect.matchEffect(this.recorder?.read ?? Effect.undefined, {
      onSuccess: (record) => this.watch.facts(record, asOf),
      onFailure: (error) => Effect.filterOrFail(this.watch.facts(undefined, asOf), isOwed, () => error)
    })
  }

  // ---------------------------------------------------------------------------
  // steps without the lock
  // ---------------------------------------------------------------------------

  private withoutLock(
    record: TickRecord | undefined,
    lock: LockState,
    holder: Holder | undefined,
    askedAt: Lease.Stamp
  ): Turn<I | R> {
    return Effect.gen({ self: this }, function*() {
      const { due, job } = this
      yield* this.watch.learnTiming
      const facts = yield* this.watch.facts(record)
      switch (decide(facts, lock)) {
        case "nothing":
          return yield* this.leave(holder)
        case "recordEnd":
          return yield* Effect.andThen(this.record({ state: "over", tick: due }), this.leave(holder))
        case "standBy":
          return yield* this.standBy(facts, holder, askedAt)
        case "awaitCooldown":
          return yield* Effect.as(Effect.sleep(leftOf(holder)! + 50), false)
        case "openCooldown":
          // The lock was closed until now, so this tick has not begun.
          if (yield* WithoutRecord.openCooldown(job, holder!, record!)) this.watch.seenAt = yield* now
          return false
        case "warn":
          return yield* this.warn(facts, holder)
        case "run":
        case "giveUp":
          return false
      }
    })
  }

  private standBy({ record, trustLeft }: Facts, holder: Holder | undefined, askedAt: Lease.Stamp): Turn<R> {
    return Effect.gen({ self: this }, function*() {
      const { isStandingBy } = this.watch
      yield* this.watch.standBy(holder, askedAt, trustLeft >= 0)
      // If it may not wait in line, it looks again later.
      if (isStandingBy && !isOwed(yield* this.watch.facts(record))) yield* this.pause(Infinity)
      return false
    })
  }

  private warn(facts: Facts, holder: Holder | undefined): Turn<never> {
    const { due, job } = this
    // It may have come between two holders.
    if (holder === undefined && says(facts.record, "open", due) && !this.hasWaitedForOthers) {
      this.hasWaitedForOthers = true
      return Effect.as(this.pause(takeOverTime), false)
    }
    return Effect.as(this.missed(Log.miss(job, due, this.whyMissed(facts, holder))), true)
  }

  private whyMissed({ now, record, timing }: Facts, holder: Holder | undefined): Log.Miss {
    const { arrivedAt, due, isStandingBy, runner } = this.watch
    const late = (arrivedAt?.wall ?? due) - due
    if (late > WithoutRecord.patienceOf(timing)) return { late }
    if (holder !== undefined) return { holder }
    if (runner !== undefined || record?.tick === due) return "unknown"
    return arrivedAt === undefined ? "notCaughtUp" : isStandingBy ? "unknown" : { answeredAfter: now - due }
  }

  private leave(holder: Holder | undefined): Turn<never> {
    return Effect.as(skipTick(this.job, holder), true)
  }

  private pause(most: number): Effect.Effect<void> {
    return Effect.sleep(Duration.millis(Math.min(WithoutRecord.checkIntervalOf(this.watch.timing), most)))
  }

  // ---------------------------------------------------------------------------
  // steps with the lock
  // ---------------------------------------------------------------------------

  /** The record is read again, because only the lock keeps it from changing. Evidence gets no older under the lock. */
  private withLock(lease: HeldLease, restore: Restore): Turn<I | R> {
    return Effect.gen({ self: this }, function*() {
      const facts = yield* restore(this.readFacts(yield* now))
      const step = decide(facts, "free")
      if (step === "run") return yield* this.run(lease, facts, restore)
      if (step !== "giveUp") return false
      yield* this.finish(lease, "gaveup", facts.starts)
      yield* lease.endWith(Exit.void)
      return yield* Effect.as(this.missed(Log.giveUp(this.job, this.due, facts.starts)), true)
    })
  }

  private run(lease: HeldLease, facts: Facts, restore: Restore): Turn<I | R> {
    return Effect.gen({ self: this }, function*() {
      const { due, job, ticking, watch: { runner } } = this
      const isRepeated = job.ifCrashed === "again"
      const starts = facts.starts + 1
      const entry = { state: isRepeated ? "open" : "once", tick: due, starts } as const
      if (!(yield* this.recordStart(entry, facts, restore))) return false
      this.watch.starts = starts
      if (runner !== undefined) yield* Log.takeOver(job, runner)
      const begunAt = (yield* now).wall
      // `finish` sets the cooldown. This one is for a backend that closes during the run.
      lease.cooldown = (_, held) => isRepeated ? 0 : due + (job.atLeastFor ?? 0) - begunAt - held
      let isLost = false
      const exit = yield* ticking.run(lease, restore, (exit) => {
        isLost = isLossOf(lease, exit)
        if (isLost) return Effect.void
        if (Exit.isSuccess(exit)) return this.finish(lease, "done", starts)
        if (!Cause.hasInterrupts(exit.cause)) return this.finish(lease, "failed", starts)
        if (!isRepeated) return this.finish(lease, "once", starts)
        // A deployment may stop one machine after the other, so its start is taken back. Not if it interrupts itself.
        const takeBack = this.record({ state: "open", tick: due, starts: facts.starts })
        return Effect.catchCause(restore(Effect.void), () => takeBack)
      }).pipe(Effect.provideService(Schedule.CurrentMetadata, this.metadata), Effect.exit)
      const logged = Log.outcome(job, exit, (yield* now).wall - begunAt)
      if (!isLost) return yield* Effect.as(logged, true)
      yield* this.watch.learnTiming
      if (!WithoutRecord.hasStandbys(job, this.watch.timing)) return yield* Effect.as(this.missed(logged), true)
      this.watch.runner = lease.describe()
      this.watch.seenAt = lease.grant.renewal.trust.sentAt
      this.watch.isStandingBy = true
      return false
    })
  }

  /** Returns whether the run may start. Not if the record knows more than was read. */
  private recordStart(entry: Entry, facts: Facts, restore: Restore): Effect.Effect<boolean, CallError, I> {
    const { job, recorder } = this
    if (recorder === undefined) return Effect.succeed(true)
    let mayStart = false
    const write = recorder.write(entry).pipe(
      Effect.catchIf(() => isOwed({ ...facts, record: undefined }), (error) => Effect.as(recorder.warn(error), true)),
      Effect.map((isWritten) => mayStart = isWritten),
      Effect.uninterruptible
    )
    // Only the wait can be interrupted. A start that is recorded goes on, so that it is taken back.
    return Effect.catchCause(
      restore(JobState.of(job.backendState).starting.withPermit(write)),
      (cause) => mayStart ? Effect.succeed(true) : Effect.failCause(cause)
    )
  }

  /** Records the end of the tick, and sets the cooldown. Only now is the schedule itself stepped. */
  private finish(lease: HeldLease, state: Entry["state"], starts: number): Effect.Effect<void, never, I | R> {
    return Effect.gen({ self: this }, function*() {
      const { due, job, ticking: { times } } = this
      // Ticks that came while nothing ran are still to be run.
      const end = this.endedAt = state === "gaveup" ? due : Math.max((yield* now).wall, due)
      const next = yield* times.after(due)
      this.watch.setNext(next)
      const hasOverrun = end >= next
      const upcoming = yield* times.after(end)
      const keepUntil = upcoming < Infinity ? upcoming : 0
      yield* this.record({ state, tick: due, starts, upTo: hasOverrun ? end : due, keepUntil })
      if (this.watch.timing.atLeastFor >= next - due) yield* Log.cooldownTooLong(job)
      if (hasOverrun) yield* this.missed(Log.miss(job, next, "overrun"))
      const { wall } = yield* now
      const cooldown = WithoutRecord.closedUntil(job, this.watch.timing, wall, upcoming) - wall
      lease.cooldown = () => cooldown
    })
  }

  private record(entry: Entry): Effect.Effect<void, never, I> {
    return this.recorder?.writeOrWarn(entry) ?? Effect.void
  }

  private missed(logged: Effect.Effect<void>): Effect.Effect<void> {
    return Effect.withFiber((fiber) => {
      this.hasLostTrack = true
      this.job.backendState.telemetry.onMissed(fiber.context)
      return logged
    })
  }
}

const stateOf = (holder: Holder | undefined): LockState => {
  const run = runOf(holder)
  return holder === undefined ? "unnamed" : run === undefined ? "other" : { ...run, left: leftOf(holder) ?? Infinity }
}

/** The work may be the first to notice a loss, and fail with an error of its own. */
const isLossOf = (lease: HeldLease, exit: Exit.Exit<unknown, unknown>): boolean =>
  Exit.isFailure(exit) && lease.remainingMillis() <= 0
