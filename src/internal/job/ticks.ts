/**
 * Leads a machine from tick to tick. In between it looks for a tick that it has not seen coming: one that began or was
 * due before it started or woke, or that an operator wants run again.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import { forOthers, isOver, runOf } from "./format.ts"
import { type CallError, holderOf } from "./holder.ts"
import * as Log from "./log.ts"
import { atLeastForOf } from "./options.ts"
import { Recorder } from "./record.ts"
import { Tick, type Ticking } from "./tick.ts"
import { now } from "./watch.ts"

/** The pauses between two looks, in milliseconds. A timer stops while the machine sleeps, so no pause is longer. */
const pauses = { first: 1000, least: 60_000, most: 15 * 60_000 }

/** On a distant server, the requests for a record would not fit between ticks that are closer. Milliseconds. */
const minRecordedInterval = 2000

/** One machine's way through the ticks that are in the calendar. Times are wall-clock milliseconds. */
export class Calendar<I, O, ES, R> {
  private readonly ticking: Ticking<I, O, ES, R>
  private readonly recorder: Recorder<I> | undefined
  /** The latest tick that this machine has settled. */
  private last = -Infinity
  /** Ticks may have come that it has not seen. */
  private hasLostTrack = true
  /** Short at first, because a machine whose clock is behind may begin a tick after this one has started. */
  private pause = 0
  private hasWarned = false

  constructor(ticking: Ticking<I, O, ES, R>) {
    this.ticking = ticking
    this.recorder = ticking.job.canRecord ? new Recorder(ticking.tag, ticking.job) : undefined
  }

  /** Settles the next tick if it is due. Otherwise waits for a while, and looks. */
  get advance(): Effect.Effect<void, never, I | R> {
    return Effect.gen({ self: this }, function*() {
      const { job, times } = this.ticking
      if (!this.hasWarned && !job.closes && job.ifCrashed === "again") yield* Log.noTakeOver(job)
      this.hasWarned = true
      const due = times.next
      const at = yield* now
      if (at.wall < due) return yield* this.waitAndLook(due - at.wall)
      // Ticks that are too close for a cooldown are not worth a record either.
      const interval = due - this.last
      const hasRecord = job.catchUp > 0 || (interval >= minRecordedInterval && atLeastForOf(job, interval) > 0)
      const tick = new Tick(this.ticking, hasRecord ? this.recorder : undefined, due, at)
      yield* times.after(yield* tick.settle)
      this.last = due
      this.hasLostTrack = tick.hasLostTrack
      this.pause = tick.hasLostTrack || this.recorder?.isBehind ? 0 : Infinity
    })
  }

  private waitAndLook(untilDue: number): Effect.Effect<void, never, I | R> {
    return Effect.gen({ self: this }, function*() {
      const { job, times } = this.ticking
      // It must not sleep through the time in which it may still run the tick.
      const longest = Math.min(Math.max(atLeastForOf(job, untilDue) / 4, pauses.least), pauses.most)
      const pause = Math.min(this.pause, longest, untilDue)
      // Whole milliseconds, because a remainder below a nanosecond would be slept for ever.
      if (pause > 0) yield* Effect.sleep(Duration.millis(Math.ceil(pause)))
      this.pause = Math.max(2 * this.pause, pauses.first)
      const left = times.next - (yield* now).wall
      if (left <= 0 || !(job.canRecord || job.canTakeOver)) return
      const found = yield* Effect.option(Effect.timeout(this.look, Duration.millis(Math.ceil(left))))
      if (Option.isNone(found)) this.pause = Math.min(this.pause, pauses.least)
      else if (found.value !== undefined) {
        yield* found.value.settle
        this.last = Math.max(this.last, found.value.watch.due)
        if (this.recorder?.isBehind) this.pause = 0
      }
    })
  }

  /** The latest tick of this schedule that is to be caught up, is running, was cut short or is wanted again. */
  private get look(): Effect.Effect<Tick<I, O, ES, R> | undefined, CallError, I | R> {
    return Effect.gen({ self: this }, function*() {
      const { last, recorder, ticking, ticking: { job, times } } = this
      const known = recorder?.latest
      const askedAt = yield* now
      const holder = job.canTakeOver ? yield* holderOf(job.backendState, job.key) : undefined
      const run = runOf(holder)
      const record = yield* recorder?.read ?? Effect.undefined
      const { wall } = yield* now
      // The next tick has come meanwhile, so no earlier one is the latest.
      if (wall >= times.next) return undefined
      // No record proves nothing: the store may have lost it, or the tick was run by a machine that keeps none.
      if (job.catchUp > 0 && record === undefined) yield* recorder!.writeOrWarn({ state: "since", tick: wall })
      const mayCatchUp = job.catchUp > 0 && record !== undefined && this.hasLostTrack
      const owed = mayCatchUp
        ? yield* times.latest(Math.max(wall - job.catchUp, record.tick, last + 1), wall)
        : undefined
      this.hasLostTrack = false
      if (owed !== undefined && !isOver(forOthers(record!), owed)) return new Tick(ticking, recorder, owed)
      const isRunning = run?.isClosed === false && run.tick >= last
      const isCutShort = record?.state === "open" && (record.tick > last || record.at !== known?.at)
      const begun = isRunning ? run.tick : isCutShort || record?.state === "again" ? record.tick : Infinity
      if (begun >= times.next || !(yield* times.has(begun))) {
        return yield* Effect.as(job.catchUp > 0 ? recorder!.prolong : Effect.void, undefined)
      }
      const tick = new Tick(ticking, recorder, begun)
      if (isRunning) yield* tick.watch.standBy(holder, askedAt, true)
      return tick
    })
  }
}
