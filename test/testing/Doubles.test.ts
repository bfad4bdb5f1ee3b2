import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Option } from "effect"
import { Lock, Permits, withLock, withLockIfAvailable } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { Doubles, FaultyBackend } from "effect-lock/testing"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"

describe("Doubles", () => {
  it.effect("alwaysContended refuses every lock and names the given holder", () =>
    Effect.gen(function*() {
      assert.isTrue(Option.isNone(yield* withLockIfAvailable("key")))
      assert.isTrue(Option.isNone(yield* Lock.withReadLockIfAvailable("key")))
      const error = yield* Effect.flip(withLock("key", { wait: 0 }))
      assert(error._tag === "LockContended")
      assert.strictEqual(error.holders[0]?.ownerId, "batch-7")
      assert.strictEqual((yield* Lock.inspect("key"))[0]?.ownerId, "batch-7")
    }).pipe(Effect.provide(Doubles.alwaysContended({ ownerId: "batch-7" }))))

  for (const reason of ["Gone", "Taken"] as const) {
    it.effect(`loseAfter interrupts guarded work with ${reason} at the first renewal after the given time`, () =>
      Effect.gen(function*() {
        const work = yield* Effect.forkChild(
          Effect.flip(Effect.never.pipe(Lock.guard("key", { ttl: "30 seconds", renewEvery: "10 seconds" }))),
          immediately
        )
        yield* TestClock.adjust("24 seconds")
        assert.isUndefined(work.pollUnsafe())
        yield* TestClock.adjust("15 seconds")
        const error = yield* Fiber.join(work)
        assert(error._tag === "LockLost")
        assert.strictEqual(error.reason, reason)
        assert.strictEqual((yield* Lock.inspect("key")).length, 0)
      }).pipe(Effect.provide(Doubles.loseAfter(Memory.layer(), "25 seconds", reason))))
  }

  it.effect("loseNow interrupts work that is shorter than a renewal, at the chosen moment", () =>
    Effect.gen(function*() {
      const work = yield* Effect.forkChild(Effect.flip(Effect.sleep("5 seconds").pipe(Lock.guard("key"))))
      yield* TestClock.adjust("1 second")
      assert.isUndefined(work.pollUnsafe())
      yield* Doubles.loseNow("key")
      assert.deepInclude(yield* Fiber.join(work), { _tag: "LockLost", reason: "Gone" })
      assert.isTrue(Option.isSome(yield* Lock.guardIfAvailable(Effect.void, "key")))
    }).pipe(Effect.provide(Memory.layer())))

  it.effect("loseNow inside the work stops it before its next step", () =>
    Effect.gen(function*() {
      const steps: Array<string> = []
      const work = Effect.gen(function*() {
        steps.push("read")
        yield* Doubles.loseNow("key", "Taken")
        steps.push("write")
      })
      assert.deepInclude(yield* Effect.flip(Lock.guard(work, "key")), { _tag: "LockLost", reason: "Taken" })
      assert.deepStrictEqual(steps, ["read"])
    }).pipe(Effect.provide(Memory.layer())))

  it.effect("loseNow ends every permit of the key, but not the lease of the next holder or of another key", () =>
    Effect.gen(function*() {
      const [two, second] = [Permits.make("key", 2), Effect.sleep("1 second")]
      const callers = [
        two.withPermit(second),
        two.withPermit(second),
        Lock.guard(second, "key"),
        Lock.guard(second, "x")
      ]
      const all = yield* Effect.forkChild(Effect.forEach(callers, Effect.isSuccess, { concurrency: "unbounded" }))
      yield* TestClock.adjust("500 millis")
      yield* Doubles.loseNow("key")
      yield* TestClock.adjust("5 seconds")
      assert.deepStrictEqual(yield* Fiber.join(all), [false, false, true, true])
    }).pipe(Effect.provide(Memory.layer())))

  const slowToStop = Effect.ensuring(Effect.never, Effect.sleep("5 seconds"))

  it.effect("loseNow frees the lock and its permits on the server while the work still stops", () =>
    Effect.gen(function*() {
      yield* Effect.forkChild(Lock.guard(slowToStop, "lock"))
      for (const _ of [1, 2]) yield* Effect.forkChild(Permits.make("permits", 2).withPermit(slowToStop))
      yield* Effect.forkChild(
        Lock.guard(Effect.ensuring(Doubles.loseNow("inside"), Effect.sleep("5 seconds")), "inside")
      )
      yield* TestClock.adjust("1 second")
      for (const key of ["lock", "permits"]) yield* Doubles.loseNow(key)
      for (const key of ["lock", "permits", "inside"]) assert.isEmpty(yield* Lock.inspect(key), key)
      yield* TestClock.adjust("5 seconds")
    }).pipe(Effect.provide(Memory.layer())))

  it.effect("loseAfter frees the lock on the server while the work still stops", () =>
    Effect.gen(function*() {
      const work = yield* Effect.forkChild(Lock.guard(slowToStop, "key", { renewEvery: "10 seconds" }))
      yield* TestClock.adjust("12 seconds")
      assert.deepStrictEqual([yield* Lock.inspect("key"), work.pollUnsafe()], [[], undefined])
      yield* TestClock.adjust("5 seconds")
    }).pipe(Effect.provide(Doubles.loseAfter(Memory.layer(), "5 seconds"))))

  it.effect("loseNow returns although the server does not answer and the clock stands still", () =>
    Effect.gen(function*() {
      const { heal, inject } = yield* FaultyBackend.FaultyBackend
      const work = yield* Effect.forkChild(Effect.flip(Lock.guard(slowToStop, "key")))
      yield* TestClock.adjust("1 second")
      yield* inject({ _tag: "Hang" })
      yield* Doubles.loseNow("key")
      yield* heal
      yield* TestClock.adjust("10 seconds")
      assert.strictEqual((yield* Fiber.join(work))._tag, "LockLost")
    }).pipe(Effect.provide(FaultyBackend.layer(Memory.layer()))))

  it.effect("loseNow refuses a key that is not held, so that a test can't pass without a loss", () =>
    Effect.gen(function*() {
      yield* withLock("key")
      assert.strictEqual((yield* Effect.flip(Doubles.loseNow("kye"))).field, "key")
      assert.strictEqual((yield* Effect.flip(Doubles.loseNow("key", "Expired" as never))).field, "reason")
    }).pipe(Effect.provide(Memory.layer())))
})
