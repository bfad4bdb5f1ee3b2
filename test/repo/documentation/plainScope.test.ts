/** What docs/operations.md and docs/locks.md say about a break and `maxHold`. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Logger } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"

const breakLock = Effect.flatMap(Lock.inspect("k"), ([holder]) => Lock.break("k", holder!.ownerId))

describe.each([
  { ending: "a break", options: {}, end: breakLock },
  { ending: "maxHold", options: { maxHold: 5000 }, end: Effect.void }
])("after $ending, the lock is free well before its ttl ends", ({ end, options }) => {
  const work = Effect.andThen(withLock("k", options), Effect.never)

  it.effect.each([
    { name: "and work in Effect.scoped has stopped", holder: Effect.scoped(work) },
    { name: "and work in Lock.scoped has stopped", holder: Lock.scoped(work) }
  ])("$name", ({ holder }) =>
    Effect.gen(function*() {
      const store = Memory.makeStoreUnsafe()
      const inNewProcess = Effect.provideServiceEffect(LockBackend, Memory.make({ store }))
      const fiber = yield* Effect.forkChild(inNewProcess(holder))
      yield* TestClock.adjust("1 second")
      yield* inNewProcess(end)
      yield* TestClock.adjust("11 seconds")
      yield* inNewProcess(Lock.guard(Effect.void, "k", { wait: 0 }))
      assert.include(yield* Effect.flip(Fiber.join(fiber)), { _tag: "LockLost" })
    }).pipe(Effect.provide(Logger.layer([]))))
})
