/**
 * The one way for a test to wait for a condition. It waits in real time, also under the test clock, and never advances
 * that clock. Programs outside vitest use it too, so it does not import vitest.
 */
import { Clock, Duration, Effect } from "effect"
import { inspect } from "node:util"

export interface Limits {
  /** The deadline, for a wait that may take longer than two minutes on a busy machine. */
  readonly within?: Duration.Input
  /** The pause after every poll, for polls that are costly. */
  readonly pause?: Duration.Input
}

const defaultDeadline = Duration.minutes(2)
const defaultPause = Duration.millis(10)

/** So many polls only yield to the event loop. That is enough for work in this process, so unit tests don't sleep. */
const pollsWithoutPause = 20

/** Polls until `condition` is true. At the deadline it dies with a message that names `what`. */
export function until<E = never, R = never>(
  what: string,
  condition: (() => boolean) | Effect.Effect<boolean, E, R>,
  limits?: Limits
): Effect.Effect<void, E, R>
/** Repeats `poll`, and returns the first value that `accepts` is true of. At the deadline it shows the last value. */
export function until<A, E, R>(
  what: string,
  poll: Effect.Effect<A, E, R>,
  accepts: (value: A) => boolean,
  limits?: Limits
): Effect.Effect<A, E, R>
export function until<A, E, R>(
  what: string,
  poll: (() => A) | Effect.Effect<A, E, R>,
  acceptsOrLimits?: ((value: A) => boolean) | Limits,
  limits?: Limits
): Effect.Effect<A | void, E, R> {
  const effect = Effect.isEffect(poll) ? poll : Effect.sync(poll)
  return typeof acceptsOrLimits === "function"
    ? firstAccepted(what, effect, acceptsOrLimits, limits)
    : Effect.asVoid(firstAccepted(what, effect, Boolean, acceptsOrLimits))
}

/** Dies with a message that names `what` if `self` hangs for two minutes of real time. */
export const inTime = <A, E, R>(what: string, self: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> =>
  Effect.raceFirst(
    self,
    Effect.andThen(inRealTime(Effect.sleep(defaultDeadline)), Effect.die(new Error(tooLate(what, defaultDeadline))))
  )

/** Runs `self` on the real clock. Unlike `TestClock.withLive`, it also works where there is no test clock. */
export const inRealTime = <A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> =>
  Effect.provideService(self, Clock.Clock, Clock.Clock.defaultValue())

const firstAccepted = <A, E, R>(
  what: string,
  poll: Effect.Effect<A, E, R>,
  accepts: (value: A) => boolean,
  { pause, within = defaultDeadline }: Limits = {}
): Effect.Effect<A, E, R> =>
  Effect.gen(function*() {
    const deadline = performance.now() + Duration.toMillis(within)
    for (let polls = 1;; polls++) {
      // Only a poll that began after the deadline ends the wait, because the process may have stalled during a poll.
      const isLast = performance.now() > deadline
      const value = yield* poll
      if (accepts(value)) return value
      if (isLast) {
        return yield* Effect.die(new Error(`${tooLate(what, within)}. The last value: ${inspect(value, { depth: 4 })}`))
      }
      const onlyYields = pause === undefined && polls <= pollsWithoutPause
      yield* onlyYields ? yieldToEventLoop : inRealTime(Effect.sleep(pause ?? defaultPause))
    }
  })

const yieldToEventLoop: Effect.Effect<void> = Effect.promise(() => new Promise((resolve) => setImmediate(resolve)))

const tooLate = (what: string, deadline: Duration.Input): string =>
  `not within ${Duration.format(Duration.fromInputUnsafe(deadline))}: ${what}`
