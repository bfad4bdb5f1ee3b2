/**
 * Helpers that let time pass while a law waits for an effect, and that tell a delay or an outage from a violation.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Fiber from "effect/Fiber"
import * as Result from "effect/Result"
import type { InvalidLockRequest, LockBackendError, LockContended, LockLost } from "../../LockError.ts"
import { elapsed, Inconclusive, type Problem, Supervisor } from "../Law.ts"
import { type Check, isUnanswered, type Probe, slowRequest } from "./probe.ts"

/** The time limit for something that should happen at once, but may need a poll or a round trip. */
export const soon = Duration.seconds(15)

/** Forks `self`, and lets time pass in small steps until it ends. Fails after `limit`. */
export const drive = <A, E>(
  probe: Probe,
  self: Effect.Effect<A, E>,
  limit: Duration.Duration,
  expected: string
): Effect.Effect<A, E | Problem> =>
  Effect.flatMap(
    Effect.forkIn(self, probe.scope, { startImmediately: true }),
    (fiber) => driveFiber(probe, fiber, limit, expected)
  )

/** Lets time pass in small steps until `fiber` ends. Fails after `limit`. */
export const driveFiber = <A, E>(
  probe: Probe,
  fiber: Fiber.Fiber<A, E>,
  limit: Duration.Duration,
  expected: string
): Effect.Effect<A, E | Problem> =>
  Effect.gen(function*() {
    if (yield* endsWithin(probe, fiber, limit)) return yield* Fiber.join(fiber)
    return yield* unlessOutage(probe, probe.fail(expected, `nothing within ${Duration.format(limit)}`))
  })

/** Lets time pass in small steps. Returns whether `fiber` ends within `limit`, not counting stalls of the process. */
export const endsWithin = Effect.fnUntraced(
  function*(probe: Probe, fiber: Fiber.Fiber<unknown, unknown>, limit: Duration.Duration): Effect.fn.Return<boolean> {
    let waited = 0
    while (fiber.pollUnsafe() === undefined) {
      if (waited > Duration.toMillis(limit)) return false
      const before = yield* elapsed
      yield* probe.pass(step)
      waited += Math.min((yield* elapsed) - before, maxStepMillis)
    }
    return true
  }
)

/**
 * Runs a check of liveness, such as that a waiter is served or a released lock is free. If it fails in an outage, the
 * result is `Inconclusive` and names the outage's cause. Never wrap a check of mutual exclusion.
 */
export const unlessOutage = <A>(probe: Probe, check: Check<A>): Check<A> =>
  Effect.catchTag(
    check,
    "LawViolation",
    Effect.fnUntraced(function*(violation) {
      const supervisor = yield* Supervisor
      const cause = yield* supervisor?.outageSince(probe.startedAt, violation) ?? currentOutage(probe)
      if (cause === undefined) return yield* violation
      const found = violation.cause === undefined ? `${violation.found} (${cause.message})` : violation.found
      const because = "the server was unavailable"
      return yield* new Inconclusive({ expected: violation.expected, found, because, cause: violation.cause ?? cause })
    })
  )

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

/** Sends one read, and returns its error if the server does not answer it. */
const currentOutage = Effect.fnUntraced(function*(probe: Probe): Effect.fn.Return<LockBackendError | undefined> {
  const { budget } = probe.environment
  const read = Effect.result(probe.first.inspect({ key: yield* probe.freshKey, budget }))
  const fiber = yield* Effect.forkIn(read, probe.scope, { startImmediately: true })
  if (!(yield* endsWithin(probe, fiber, Duration.times(budget, 2)))) return undefined
  const result = yield* Fiber.join(fiber)
  return Result.isFailure(result) && isUnanswered(result.failure) ? result.failure : undefined
})

const step = Duration.millis(5)

// `endsWithin` counts at most this much of each wait against its time limit. A longer wait means that the whole process
// stalled, which is not the fault of the awaited fiber.
const maxStepMillis = 100
