/** Fibers that make way for others after every few steps: what one waits for may come while it turns to waiting. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Exit, Fiber, Schedule, Scope } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { MaxOpsBeforeYield } from "effect/Scheduler"
import { TestClock } from "effect/testing"
import { hold, start } from "../support/stubBackend.ts"

/** For which numbers of steps `run` takes any time. */
const late = <E, R>(run: (impatient: typeof identity, steps: number) => Effect.Effect<void, E, R>) =>
  Effect.gen(function*() {
    const late: Array<number> = []
    for (let steps = 5; steps < 100; steps++) {
      const since = yield* Clock.currentTimeMillis
      const impatient: typeof identity = Effect.provideService(MaxOpsBeforeYield, steps)
      const timed = Effect.andThen(run(impatient, steps), Clock.currentTimeMillis)
      const fiber = yield* Effect.forkChild(timed, start)
      for (let turn = 0; turn < 500 && fiber.pollUnsafe() === undefined; turn++) yield* Effect.yieldNow
      yield* TestClock.adjust("2 hours")
      if ((yield* Fiber.join(fiber)) > since) late.push(steps)
    }
    return late
  })

const identity = <A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> => self

describe("a fiber that makes way for others at any step", () => {
  it.effect("closes a backend as soon as its callers have let go", () =>
    Effect.gen(function*() {
      const slow = yield* late((impatient) =>
        Effect.gen(function*() {
          const scope = yield* Scope.make()
          const backend = yield* Scope.provide(Memory.make({}), scope)
          const ask = (key: string) =>
            Effect.forkChild(
              Effect.exit(Lock.guard(Effect.never, key)).pipe(Effect.provideService(LockBackend, backend)),
              start
            )
          const callers = yield* Effect.forEach(["a", "a", "a", "b"], ask)
          yield* impatient(Scope.close(scope, Exit.void))
          yield* Fiber.awaitAll(callers)
        })
      )
      assert.deepStrictEqual(slow, [])
    }))

  it.effect("hears that the lock is free", () =>
    Effect.gen(function*() {
      const slow = yield* late((impatient, turns) =>
        Effect.scoped(Effect.gen(function*() {
          let isFree = false
          let tell: () => void = () => {}
          const real = yield* Memory.make({})
          const told = yield* LockBackend.make({
            ...real,
            awaitTurn: () =>
              Effect.callback((resume) => {
                tell = () => isFree && resume(Effect.void)
                tell()
              })
          })
          const other = yield* hold(real, "k", "other")
          const asked = Effect.scoped(withLock("k", { schedule: Schedule.spaced("1 hour") }))
          const waiter = yield* Effect.forkChild(impatient(Effect.provideService(asked, LockBackend, told)), start)
          for (let turn = 0; turn < turns; turn++) yield* Effect.yieldNow
          yield* other.release
          isFree = true
          tell()
          yield* Fiber.join(waiter)
        }))
      )
      assert.deepStrictEqual(slow, [])
    }))
})
