/** Virtual time for a client whose server is in the same process. */
import { Effect, Fiber } from "effect"
import { TestClock } from "effect/testing"

/**
 * Runs `self` while the test clock advances by 50 ms for each turn of the event loop. A request over loopback takes a
 * few turns however slow the machine is, so only a request that gets no answer reaches a timeout of several seconds.
 */
export const inEventLoopTime = <A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> =>
  Effect.gen(function*() {
    const fiber = yield* Effect.forkChild(self)
    while (fiber.pollUnsafe() === undefined) {
      yield* Effect.promise(() => new Promise((resolve) => setImmediate(resolve)))
      yield* TestClock.adjust(50)
    }
    return yield* Fiber.join(fiber)
  })
