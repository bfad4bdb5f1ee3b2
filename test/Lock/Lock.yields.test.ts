/** Fibers that yield every few steps: an event may arrive just as a fiber begins to wait for it. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Exit, Fiber, Schedule, Scope } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { MaxOpsBeforeYield } from "effect/Scheduler"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { hold } from "../support/stubBackend.ts"

/** The numbers of steps between yields at which `run` takes any virtual time. */
const late = <E, R>(run: (yielding: typeof identity, steps: number) => Effect.Effect<void, E, R>) =>
  Effect.gen(function*() {
    const late: Array<number> = []
    for (let steps = 5; steps < 100; steps++) {
      const since = yield* Clock.currentTimeMillis
      const yielding: typeof identity = Effect.provideService(MaxOpsBeforeYield, steps)
      const timed = Effect.andThen(run(yielding, steps), Clock.currentTimeMillis)
      const fiber = yield* Effect.forkChild(timed, immediately)
      for (let yields = 0; yields < 500 && fiber.pollUnsafe() === undefined; yields++) yield* Effect.yieldNow
      yield* TestClock.adjust("2 hours")
      if ((yield* Fiber.join(fiber)) > since) late.push(steps)
    }
    return late
  })

const identity = <A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> => self

describe("a fiber that yields at any step", () => {
  it.effect("a backend closes as soon as its callers have stopped", () =>
    Effect.gen(function*() {
      const slow = yield* late((yielding) =>
        Effect.gen(function*() {
          const scope = yield* Scope.make()
          const backend = yield* Scope.provide(Memory.make({}), scope)
          const acquire = (key: string) =>
            Effect.forkChild(
              Effect.exit(Lock.guard(Effect.never, key)).pipe(Effect.provideService(LockBackend, backend)),
              immediately
            )
          const callers = yield* Effect.forEach(["a", "a", "a", "b"], acquire)
          yield* yielding(Scope.close(scope, Exit.void))
          yield* Fiber.awaitAll(callers)
        })
      )
      assert.deepStrictEqual(slow, [])
    }))

  it.effect("a waiter notices at once that the lock is free", () =>
    Effect.gen(function*() {
      const slow = yield* late((yielding, maxYields) =>
        Effect.scoped(Effect.gen(function*() {
          let isFree = false
          let notify: () => void = () => {}
          const real = yield* Memory.make({})
          const notifying = yield* LockBackend.make({
            ...real,
            awaitTurn: () =>
              Effect.callback((resume) => {
                notify = () => isFree && resume(Effect.void)
                notify()
              })
          })
          const other = yield* hold(real, "k", "other")
          const acquisition = Effect.scoped(withLock("k", { schedule: Schedule.spaced("1 hour") }))
          const waiter = yield* Effect.forkChild(
            yielding(Effect.provideService(acquisition, LockBackend, notifying)),
            immediately
          )
          for (let yields = 0; yields < maxYields; yields++) yield* Effect.yieldNow
          yield* other.release
          isFree = true
          notify()
          yield* Fiber.join(waiter)
        }))
      )
      assert.deepStrictEqual(slow, [])
    }))
})
