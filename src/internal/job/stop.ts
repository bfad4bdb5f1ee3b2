/**
 * Stops a job's run for good. The job's record is changed first, so that no machine restarts the tick. Then the run's
 * next renewal is made to fail, which interrupts it. Machines of older versions obey both.
 */
import * as Clock from "effect/Clock"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import { type Holder, rounded } from "../../Holder.ts"
import { LockBackend } from "../../LockBackend.ts"
import { isUnfinished, runOf, runPrefix, type ScheduledRun, type TickRecord } from "./format.ts"
import { breakNow, drain, holderOf, remainingMillisOf } from "./inspectAndBreak.ts"
import { acquireForOperator, isUnknown, type Operation, resolveRecordedJob } from "./operator.ts"
import type { Job } from "./options.ts"
import { Recorder } from "./record.ts"
import { lookAgain, readSnapshotOn, runnerOf } from "./status.ts"

/** Implements `Job.stopRun`. */
export const stopRun = (key: string): Operation<"Stopping" | "NotRunning" | "NoJob"> =>
  Effect.gen(function*() {
    const job = yield* resolveRecordedJob(key, "break")
    const read = readSnapshotOn(LockBackend, key)
    const snapshot = yield* Effect.flatMap(read, (first) => lookAgain(first, read))
    if (isUnknown(snapshot)) return "NoJob"
    const runner = runnerOf(snapshot)
    if (runner === undefined) return "NotRunning"
    const run = runOf(runner)
    if (run?.kind === undefined) {
      if (run !== undefined) yield* warnOfUnrecordedRun(job)
      return yield* Effect.as(interrupt(job, runner), "Stopping" as const)
    }

    if (!(yield* recordStop(job, run, snapshot.record))) return "NotRunning"
    // Another machine may have taken the tick over just before that write.
    const holder = runnerOf({ ...snapshot, holder: yield* holderOf(job.backendState, key) })
    if (runOf(holder)?.tick === run.tick) yield* interrupt(job, holder!)
    return "Stopping"
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/**
 * On a backend that can't drain, a stop waits at most this many milliseconds for the run to notice it. With
 * `ifCrashed: "skip"` a lease can last for hours, although it is renewed every few seconds.
 */
const maxNoticeTime = 5 * 60_000
/** How many milliseconds to wait for a standby that has taken the freed lock only to read the job's record. */
const waitBehindStandby = 2000

/**
 * Stores that the tick must not be restarted. In the state `once`, a run that finishes anyway can still record its
 * result. Returns `false` if the run has already done so.
 */
const recordStop = (job: Job, { tick }: ScheduledRun, record: TickRecord | undefined): Operation<boolean> =>
  Effect.flatMap(Clock.currentTimeMillis, (now) => {
    const start = isUnfinished(record) && record!.tick === tick ? record : undefined
    // `upTo` keeps the ticks that fell due during the run from starting as soon as it has ended.
    const upTo = Math.max(now, tick + 1)
    return new Recorder(LockBackend, job).write({
      state: "once",
      tick,
      upTo,
      starts: start?.starts ?? 1,
      at: start?.at
    })
  })

const interrupt = (job: Job, runner: Holder): Operation<void> =>
  job.backendState.backend.capabilities.drain ? drain(job.backendState, job.key, runner) : breakAndHold(job, runner)

/**
 * Replaces draining on a backend that can only free a lock at once. The run goes on until its next renewal, so the
 * operator holds the lock in its place for the rest of its lease. Otherwise a tick or a pause could begin beside it.
 */
const breakAndHold = (job: Job, runner: Holder): Operation<void> =>
  Effect.uninterruptibleMask((restore) =>
    Effect.gen(function*() {
      if (!(yield* breakNow(job.backendState, job.key, runner))) return
      const run = runOf(runner)
      const prefix = run === undefined ? "" : runPrefix(run.tick, run.kind)
      const lease = yield* acquireForOperator(job, { prefix, wait: waitBehindStandby }, restore)
      const wait = awaitNotice(job, remainingMillisOf(runner) ?? Infinity)
      yield* Effect.ensuring(restore(wait), lease?.release ?? Effect.void)
    })
  )

/** Waits until a run whose lease has `remaining` milliseconds left must have noticed that its lock is gone. */
const awaitNotice = ({ log, name }: Job, remaining: number): Effect.Effect<void> => {
  const wait = Duration.millis(Math.min(remaining, maxNoticeTime))
  const line = `waiting ${rounded(wait)} for the run of job ${name} to notice the stop, because this backend can't `
    + "tell when it does"
  const logged = remaining <= maxNoticeTime
    ? log("Info", line)
    : log("Warning", `${line}. If the run renews its lease less often than that, it goes on for longer`)
  return Effect.andThen(logged, Effect.sleep(wait))
}

const warnOfUnrecordedRun = ({ log, name }: Job): Effect.Effect<void> =>
  log(
    "Warning",
    `the run of job ${name} keeps no record, so its stop is not stored. With atLeastFor: 0, no machine starts it again. `
      + "If the job's machines have version 0.3, one of them does, unless you shut them down"
  )
