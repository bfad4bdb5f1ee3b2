/**
 * Tracks what one machine has seen of one tick, such as who was running it and when it was last known to be unfinished.
 * Together with the job's record, this is the input of `decide` in `rule.ts`.
 */
import * as Effect from "effect/Effect"
import type { Holder } from "../../Holder.ts"
import * as Lease from "../../Lease.ts"
import type { HeldLease } from "../lock/holding/heldLease.ts"
import { maxObservationAgeOf, type Timing } from "./cooldown.ts"
import { hasState, runOf, type TickRecord, withoutOverrun } from "./format.ts"
import { atLeastForOf, type Job } from "./options.ts"
import type { Facts } from "./rule.ts"
import type { DueTimes } from "./schedule.ts"

/** Reads this machine's wall clock and monotonic clock. */
export const now: Effect.Effect<Lease.Stamp> = Effect.clockWith((clock) => Effect.succeed(Lease.stamp(clock)))

/** A delay of up to this many milliseconds counts as on time, whatever the schedule's interval. */
const onTimeTolerance = 250

/** What one machine has seen of the tick at the time `due`, such as who was running it. Times are milliseconds. */
export class TickObservations<R> {
  readonly due: number
  /** The time at which this machine woke up for the tick; `undefined` if it only found the tick later, by polling. */
  readonly arrivedAt: Lease.Stamp | undefined
  /** When this tick and the next are due. `next` is costly to compute, so it is `Infinity` until it is needed. */
  timing: Timing
  /** The last moment at which this machine knew that the tick was unfinished. */
  observedAt: Lease.Stamp | undefined
  /** The lock holder that this machine last saw running this tick. */
  runner: Holder | undefined
  /** This tick's start count, kept locally so that `maxStarts` still applies if the record is lost. */
  starts = 0
  isStandingBy = false
  hasAwaitedStandbys = false
  private readonly job: Job
  private readonly times: DueTimes<unknown, unknown, R>
  private isTimingResolved = false

  constructor(job: Job, times: DueTimes<unknown, unknown, R>, due: number, arrivedAt: Lease.Stamp | undefined) {
    this.job = job
    this.times = times
    this.due = due
    this.arrivedAt = arrivedAt
    this.timing = { due, next: Infinity, atLeastFor: Math.min(job.atLeastFor ?? Infinity, 2 * onTimeTolerance) }
    this.observedAt = arrivedAt && { wall: due, monotonic: arrivedAt.monotonic - (arrivedAt.wall - due) }
  }

  /** Builds the input of `decide` from the job's record and what this machine has seen. `asOf` defaults to now. */
  facts(stored: TickRecord | undefined, asOf?: Lease.Stamp): Effect.Effect<Facts, never, R> {
    return Effect.gen({ self: this }, function*() {
      const { arrivedAt, due, job, runner, observedAt } = this
      const at = asOf ?? (yield* now)
      const age = observedAt === undefined ? Infinity : Lease.elapsedForTrust(observedAt, at)
      if (age > onTimeTolerance || (stored !== undefined && stored.upTo > due)) yield* this.resolveTiming
      const isOverrun = stored !== undefined && stored.tick < due && due <= stored.upTo
      const record = isOverrun && !(yield* this.times.has(stored.tick)) ? withoutOverrun(stored) : stored
      const isLater = stored !== undefined && stored.tick > due && stored.state !== "since"
      return {
        job,
        record,
        timing: this.timing,
        now: at.wall,
        isRecordOfLaterTick: isLater && (yield* this.times.has(stored.tick)),
        lateBy: arrivedAt && arrivedAt.wall - due,
        observedRun: runOf(runner),
        observationValidFor: maxObservationAgeOf(this.timing) - age,
        starts: Math.max(this.starts, hasState(record, "open", due) ? record!.starts : 0),
        isStandingBy: this.isStandingBy,
        hasAwaitedStandbys: this.hasAwaitedStandbys
      }
    })
  }

  /**
   * Notes that this machine is waiting for `holder`, who had the lock at the time `at`. Also advances `observedAt` if
   * the tick can't have finished by that time: either `holder` is a scheduled run, or this machine had seen the tick
   * unfinished shortly before (`wasObservationValid`).
   */
  standBy(holder: Holder | undefined, at: Lease.Stamp, wasObservationValid: boolean): Effect.Effect<void, never, R> {
    const run = runOf(holder)
    this.isStandingBy = true
    const isLeftover = this.job.backendState.leftovers.has(holder)
    if (run?.tick === this.due && !isLeftover) this.runner = holder
    if (run !== undefined || (holder !== undefined && wasObservationValid)) this.observedAt = at
    // If the run has lasted so long that `timing.next` is in the past, advance it to the first tick in the future.
    if (run === undefined || at.wall < this.timing.next) return Effect.void
    return Effect.map(this.times.peek(at.wall), (next) => void (this.timing = { ...this.timing, next }))
  }

  /**
   * Makes this machine a standby after its own run has lost `lease`. The lease's last successful renewal is the last
   * time at which the tick was known to be unfinished.
   */
  standByAfterLoss(lease: HeldLease): void {
    this.runner = lease.describe()
    this.observedAt = lease.grant.renewal.trust.sentAt
    this.isStandingBy = true
  }

  /** Computes the next tick's time on first use, and replaces the provisional `timing`. */
  get resolveTiming(): Effect.Effect<void, never, R> {
    return this.isTimingResolved ? Effect.void : Effect.map(this.times.peek(this.due), (next) => this.setNext(next))
  }

  setNext(next: number): void {
    this.timing = { due: this.due, next, atLeastFor: atLeastForOf(this.job, next - this.due) }
    this.isTimingResolved = true
  }
}
