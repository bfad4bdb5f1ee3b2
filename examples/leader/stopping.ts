/**
 * Interrupting `Effect.promise` ends the effect immediately, but not the work behind the promise. Here the same work is
 * written in three ways and interrupted halfway. Each time, the next leader checks whether it is still running.
 *
 *     node --conditions=effect-lock-source examples/leader/stopping.ts
 */
import { Console, Deferred, Effect, Fiber } from "effect"
import { Leader } from "effect-lock"
import * as MemoryLock from "effect-lock/layers/Memory"
import { setTimeout } from "node:timers/promises"

// Counts the steps of all leaders.
let steps = 0

const work = async (signal?: AbortSignal) => {
  for (let step = 0; step < 20; step++) {
    await setTimeout(10, undefined, { signal })
    steps++
  }
}

const ways = {
  "a promise with the abort signal": Effect.promise((signal) => work(signal)),
  "an uninterruptible promise": Effect.uninterruptible(Effect.promise(() => work())),
  "a promise without the signal": Effect.promise(() => work())
}

const isStillRunning = Effect.gen(function*() {
  const before = steps
  yield* Effect.sleep("50 millis")
  return steps > before
})

const program = Effect.gen(function*() {
  for (const [way, body] of Object.entries(ways)) {
    const leads = yield* Deferred.make<void>()
    const first = yield* Effect.forkChild(
      Leader.run(way, () => Effect.andThen(Deferred.succeed(leads, undefined), body))
    )
    yield* Deferred.await(leads)
    const second = yield* Effect.forkChild(Leader.run(way, () => isStillRunning))
    yield* Effect.sleep("20 millis")
    yield* Fiber.interrupt(first)
    yield* Console.log(`${way} ${(yield* Fiber.join(second)) ? "keeps running under the next leader" : "has ended"}`)
  }
})

await Effect.runPromise(program.pipe(Effect.provide(MemoryLock.layer())))
// prints: a promise with the abort signal has ended
// prints: an uninterruptible promise has ended
// prints: a promise without the signal keeps running under the next leader
