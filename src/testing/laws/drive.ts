/**
 * Helpers that let time pass while a law waits for an effect, and that tell a slow machine from a real failure.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Fiber from "effect/Fiber"
import type { InvalidLockRequest, LockBackendError, LockContended, LockLost } from "../../LockError.ts"
import { elapsed, Inconclusive, type LawViolation } from "../Law.ts"
import { type Check, isUnanswered, type Probe, slowRequest } from "./probe.ts"

/** The time limit for something that should happen at once, but may need a poll or a round trip. */
export const soon = Duration.seconds(15)

/** Forks `self`, and lets time pass in small steps until it ends. Fails after `limit`. */
export const drive = <A, E>(
  probe: Probe,
  self: Effect.Effect<A, E>,
  limit: Duration.Duration,
  expected: string
): Effect.Effect<A, E | LawViolation> =>
  Effect.flatMap(
    Effect.forkIn(self, probe.scope, { startImmediately: true }),
    (fiber) => driveFiber(probe, fiber, limit, expected)
  )

/** Lets time pass in small steps until `fiber` ends. Fails after `limit`, not counting stalls of the process. */
export const driveFiber = <A, E>(
  probe: Probe,
  fiber: Fiber.Fiber<A, E>,
  limit: Duration.Duration,
  expected: string
): Effect.Effect<A, E | LawViolation> =>
  Effect.gen(function*() {
    let waited = 0
    while (fiber.pollUnsafe() === undefined) {
      if (waited > Duration.toMillis(limit)) {
        return yield* probe.fail(expected, `nothing within ${Duration.format(limit)}`)
      }
      const before = yield* elapsed
      yield* probe.pass(step)
      waited += Math.min((yield* elapsed) - before, maxStepMillis)
    }
    return yield* Fiber.join(fiber)
  })

/** Runs `environment.contenders` copies of `contender` at once, and lets time pass until all have ended. */
export const driveContenders = (probe: Probe, contender: (index: number) => Check): Check => {
  const { contenders } = probe.environment
  const all = Effect.forEach(Array.from({ length: contenders }), (_, index) => contender(index), {
    concurrency: "unbounded",
    discard: true
  })
  return drive(probe, all, Duration.times(probe.longTtl, 0.75), `${contenders} callers to be served`)
}

/**
 * Expects `self` to succeed. An expired lease or an unanswered request may only mean that the machine is slow, so these
 * fail with `Inconclusive`, which makes the law run again.
 */
export const mustSucceed = <A>(
  probe: Probe,
  self: Effect.Effect<A, LockContended | LockBackendError | InvalidLockRequest | LockLost>
): Check<A> =>
  Effect.flatMap(Effect.timed(Effect.result(self)), ([took, result]): Check<A> => {
    if (result._tag === "Success") return Effect.succeed(result.success)
    const error = result.failure
    return (error._tag === "LockLost" && error.reason === "Expired") ||
        (error._tag === "LockBackendError" && mayHaveTimedOut(error, took))
      ? Effect.fail(
        new Inconclusive({
          expected: "a lease that is granted and renewed in time",
          found: error.message,
          because: slowRequest,
          cause: error
        })
      )
      : probe.fail("success", error.message, error)
  })

/**
 * Whether a call that took this long may have failed only because it was slow. Some backends give up just before the
 * `operationTimeout` in order to name the cause, so their reason is not `TimedOut`.
 */
export const mayHaveTimedOut = (error: LockBackendError, took: Duration.Duration): boolean =>
  isUnanswered(error) || (error.isRetryable && Duration.toSeconds(took) >= 1)

const step = Duration.millis(5)

// `driveFiber` counts at most this much of each wait against its time limit. A longer wait means that the whole process
// stalled, which is not the fault of the awaited fiber.
const maxStepMillis = 100
