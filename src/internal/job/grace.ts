/**
 * Lets a run finish when its job is interrupted.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Fiber from "effect/Fiber"
import { endOfAnyHeld } from "../lock/guarding/region.ts"
import type { Restore } from "../lock/support/waitForCallback.ts"
import * as Log from "./log.ts"
import type { Job } from "./options.ts"

/** A run that takes this many milliseconds to stop may have done all its work meanwhile. */
const slowStop = 1000

/** Nobody takes over a run of this job. So its grace period also covers the steps from asking for the lock to the start. */
export const mustStart = (job: Job): boolean => job.gracePeriod > 0 && job.ifCrashed === "skip"

/**
 * An interruption reaches `work` only after the grace period, and the result is the work's own. Run it in the
 * uninterruptible region of `restore`.
 *
 * The loss of a lock around the job arrives as an interruption too. It gets no grace, and ends one that has begun.
 */
export const withGrace = <A, E, R>(job: Job, work: Effect.Effect<A, E, R>, restore: Restore): Effect.Effect<A, E, R> =>
  Effect.gen(function*() {
    const isLost = Effect.raceFirst(Effect.as(endOfAnyHeld, true), Effect.succeed(false))
    // An interruption that is already there starts no work.
    if (!mustStart(job) || (yield* isLost)) yield* restore(Effect.void)
    const child = yield* Effect.forkChild(work, { startImmediately: true })
    const isRunning = () => child.pollUnsafe() === undefined
    if (isRunning()) yield* Effect.exit(restore(Fiber.await(child)))
    if (isRunning() && job.gracePeriod > 0) {
      yield* Effect.raceAllFirst([endOfAnyHeld, Fiber.await(child), Effect.sleep(Duration.millis(job.gracePeriod))])
    }
    if (isRunning()) {
      const took = Duration.toMillis((yield* Effect.timed(Fiber.interrupt(child)))[0])
      if (took >= slowStop) yield* Log.wentOn(job, took)
    }
    return yield* Fiber.join(child)
  })
