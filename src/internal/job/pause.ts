/**
 * Pauses and resumes a job. A pause is only a long cooldown on the job's lock, so machines of every version obey it.
 * The job's record is never written here: replacing it is not atomic, and an operator's process can die at any time.
 */
import * as Clock from "effect/Clock"
import type * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import { identity } from "effect/Function"
import { closed, type Holder } from "../../Holder.ts"
import { LockBackend } from "../../LockBackend.ts"
import { invalid } from "../../LockError.ts"
import { resolveDuration } from "../../LockOptions.ts"
import { retryThroughOutage } from "../lock/sending/retryThroughOutage.ts"
import { heldBy } from "../lock/taking/request.ts"
import { breakCooldown } from "./cooldown.ts"
import {
  hasState,
  isEndedOrSuperseded,
  isStopped,
  isStopping,
  type JobSnapshot,
  pauseEndOf,
  pausePrefix,
  runOf
} from "./format.ts"
import { breakNow, holderOf, remainingMillisOf } from "./inspectAndBreak.ts"
import { closeLock, isUnknown, type Operation, resolveRecordedJob } from "./operator.ts"
import type { Job } from "./options.ts"
import { JobState } from "./state.ts"
import { lookAgain, readSnapshotOn, runnerOf } from "./status.ts"
import { awaitNotice } from "./stop.ts"

/** Implements `Job.pause`. */
export const pause = (key: string, duration: Duration.Input): Operation<"Paused" | "AlreadyPaused" | "NoJob"> =>
  Effect.gen(function*() {
    const millis = yield* Effect.fromResult(resolveDuration("duration", duration, durationBounds))
    const job = yield* resolveRecordedJob(key, "break")
    yield* refuseOwnRun(job)
    const read = readSnapshotOn(LockBackend, key)
    const first = yield* read
    const snapshot = isUnknown(first) ? yield* lookAgain(first, read) : first
    if (isUnknown(snapshot)) return "NoJob"
    const answer = yield* new PauseRequest(job, millis).store(snapshot)
    const risk = answer === "Paused" ? job.backendState.backend.cooldownRisk?.(millis) : undefined
    if (risk !== undefined) yield* job.log("Warning", `the pause of job ${job.name} can be lost: ${risk}`)
    return answer
  })

/** Implements `Job.resume`. */
export const resume = (key: string): Operation<"Resumed" | "NotPaused"> =>
  Effect.gen(function*() {
    const { backendState } = yield* resolveRecordedJob(key, "break")
    const holder = yield* holderOf(backendState, key)
    if (pauseEndOf(holder) === undefined || !(yield* breakNow(backendState, key, holder!))) return "NotPaused"
    // A rerun may have been waiting for the end of the pause.
    yield* JobState.of(backendState).wakeUps.wake(key)
    return "Resumed"
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** Backends keep a cooldown for at most 29 days. */
const durationBounds = { above: 0, max: 28 * 24 * 60 * 60 * 1000, maxLabel: "28 days" }

/**
 * How many milliseconds a pause waits in the lock's queue before it reads the lock again. A waiter is not woken when a
 * run ends with a cooldown.
 */
const queueTime = 5000
/** How many milliseconds to wait after a refusal, which can come at once if the free lock is reserved for a waiter. */
const retryDelay = 200

const refuseOwnRun = ({ backendState, key }: Job): Operation<void> =>
  Effect.withFiber((fiber) => {
    const allowed = "a job whose lock the caller does not hold. A pause waits for the end of the run, so a run can't "
      + "wait for its own pause. Start the pause with Lock.detached (in async code: detached), and don't wait for it"
    return heldBy(backendState, key, fiber) === undefined ? Effect.void : Effect.fail(invalid("key", key, allowed))
  })

/** One call of `Job.pause`. Times are milliseconds on the operator's clock. */
class PauseRequest {
  private readonly job: Job
  private readonly duration: number
  /** The end of an explicit cooldown that the pause replaces. The pause must not let the job run before then. */
  private cooldownEnd = 0
  /** The end of the pause that this request has last tried to store. */
  private sentEnd: number | undefined

  constructor(job: Job, duration: number) {
    this.job = job
    this.duration = duration
  }

  /** Tries until a pause is on the lock. A release reports no failure, so only a read can show that it is stored. */
  store(first: JobSnapshot): Operation<"Paused" | "AlreadyPaused"> {
    return Effect.gen({ self: this }, function*() {
      const { job } = this
      const read = readSnapshotOn(LockBackend, job.key)
      let snapshot = first
      while (pauseEndOf(snapshot.holder) === undefined) {
        // The wait for a run can take hours, so a short outage must not end it.
        const runner = runnerOf(snapshot)
        snapshot = yield* retryThroughOutage(Effect.andThen(this.attempt(snapshot), read), job, identity)
        if (this.hasPassedStop(runner, snapshot)) yield* awaitNotice(job, remainingMillisOf(runner) ?? Infinity)
        // A very short pause is over before the read can show it.
        if ((this.sentEnd ?? Infinity) <= (yield* Clock.currentTimeMillis)) return "Paused"
      }
      return pauseEndOf(snapshot.holder) === this.sentEnd ? "Paused" : "AlreadyPaused"
    })
  }

  /**
   * Whether the pause has got the lock when a stop freed it, before that stop could close it. On a backend that can't
   * drain, the stopped `runner` then still goes on.
   */
  private hasPassedStop(runner: Holder | undefined, { holder, record }: JobSnapshot): boolean {
    if (this.job.backendState.backend.capabilities.drain || pauseEndOf(holder) === undefined) return false
    return isStopped(record) && runOf(runner)?.tick === record!.tick
  }

  /** Takes the job's lock, and releases it with the pause as its cooldown. Does nothing if the lock stays taken. */
  private attempt(snapshot: JobSnapshot): Operation<void> {
    return Effect.gen({ self: this }, function*() {
      const isFree = snapshot.holder === undefined || (yield* this.endCooldown(snapshot))
      // Wait in the lock's queue, or the next tick of a busy job would always be first. The owner id must name the
      // pause's end before the lock is ours, so that end allows for the whole wait.
      const wait = isFree ? 0 : queueTime
      const until = Math.ceil(Math.max((yield* Clock.currentTimeMillis) + wait + this.duration, this.cooldownEnd))
      if (yield* closeLock(this.job, { prefix: pausePrefix(until), until, wait })) this.sentEnd = until
      else yield* Effect.sleep(retryDelay)
    })
  }

  /** Ends a cooldown that is too long to wait for, if the pause can take its place. Returns whether it did. */
  private endCooldown({ holder, record }: JobSnapshot): Operation<boolean> {
    return Effect.gen({ self: this }, function*() {
      const { job } = this
      const remaining = remainingMillisOf(holder)
      if (!holder!.ownerId.startsWith(closed) || (remaining ?? Infinity) <= queueTime / 2) return false
      if (isStopping(holder)) return false
      const run = runOf(holder)
      // Until the job's record shows the tick's end, only the cooldown keeps that tick from running again.
      if (run !== undefined && !isEndedOrSuperseded(record, run.tick) && !hasState(record, "again", run.tick)) {
        return false
      }
      if (run?.kind !== "soft") this.cooldownEnd = (yield* Clock.currentTimeMillis) + (remaining ?? 0)
      // A cooldown that is not a tick's comes from `Job.guard`, and has no standbys to wait for.
      return yield* run === undefined
        ? breakNow(job.backendState, job.key, holder!)
        : breakCooldown(job, holder!, record!)
    })
  }
}
