/** Work that is done once over all processes. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Exit, Fiber, Option, Schedule } from "effect"
import { Lock, LockBackend, type LockOptions, Once } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { KeyValueStore } from "effect/persistence"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { backend, hold, unreachable } from "../support/stubBackend.ts"

const processes = (count: number) =>
  Effect.gen(function*() {
    const store = Memory.makeStoreUnsafe()
    const backends = yield* Effect.forEach(Array.from({ length: count }), () => Memory.make({ store }))
    return backends.map((backend) => Effect.provideService(LockBackend, backend))
  })

describe("Once.run", () => {
  it.effect("one of 30 processes does the work, and the others get its result", () =>
    Effect.gen(function*() {
      let version: string | undefined
      let works = 0
      const step = {
        done: Effect.sync(() => Option.fromUndefinedOr(version)),
        work: () =>
          Effect.suspend(() => {
            works++
            return Effect.andThen(Effect.sleep("5 seconds"), Effect.sync(() => version = "v2"))
          })
      }
      const fibers = []
      for (const on of yield* processes(30)) {
        fibers.push(yield* Effect.forkChild(on(Once.run("schema", step)), immediately))
      }
      for (let i = 0; i < 100; i++) yield* TestClock.adjust("500 millis")
      const outcomes = yield* Effect.forEach(fibers, Fiber.join)
      assert.strictEqual(works, 1)
      assert.lengthOf(outcomes.filter(({ _tag }) => _tag === "Done"), 1)
      assert.isTrue(outcomes.every(({ value }) => value === "v2"))
    }))

  it.effect("the next process does the work if the first loses its lock", () =>
    Effect.gen(function*() {
      const [a, b] = yield* processes(2)
      let by: string | undefined
      const step = (name: string) => ({
        done: Effect.sync(() => Option.fromUndefinedOr(by)),
        work: () => Effect.andThen(Effect.sleep("20 seconds"), Effect.sync(() => by = name))
      })
      const first = yield* Effect.forkChild(
        Effect.exit(a!(Once.run("schema", step("a"), { ttl: "9 seconds" }))),
        immediately
      )
      yield* TestClock.adjust("100 millis")
      const second = yield* Effect.forkChild(b!(Once.run("schema", step("b"), { ttl: "9 seconds" })), immediately)
      const [holder] = yield* a!(Lock.inspect("schema"))
      yield* a!(Lock.break("schema", holder!.ownerId))
      for (let i = 0; i < 80; i++) yield* TestClock.adjust("500 millis")
      assert.isTrue(Exit.isFailure(yield* Fiber.join(first)))
      assert.deepStrictEqual(yield* Fiber.join(second), { _tag: "Done", value: "b" })
    }))
})

describe("Once.marks", () => {
  const store = Effect.map(KeyValueStore.KeyValueStore, (store) => store).pipe(
    Effect.provide(KeyValueStore.layerMemory)
  )

  it.effect("a marked step is AlreadyDone next time, and another fingerprint is refused", () =>
    Effect.gen(function*() {
      const [on] = yield* processes(1)
      const stored = yield* store
      const { step } = Once.marks(stored, { fingerprint: "3" })
      const first = yield* on!(Once.run("schema", step("schema", () => Effect.succeed("migrated"))))
      assert.deepStrictEqual(first, { _tag: "Done", value: "migrated" })
      const second = yield* on!(Once.run("schema", step("schema", () => Effect.die("again"))))
      assert.strictEqual(second._tag === "AlreadyDone" && second.value.fingerprint, "3")
      const other = Once.marks(stored, { fingerprint: "4" })
      const error = yield* Effect.flip(on!(Once.run("schema", other.step("schema", () => Effect.die("again")))))
      assert.instanceOf(error, Once.DoneDifferently)
      yield* stored.set("foreign", "something")
      const foreign = yield* Effect.flip(on!(Once.run("foreign", step("foreign", () => Effect.void))))
      assert.match(foreign.message, /something else/)
    }))

  it.effect("ifFailed decides whether the next caller retries a failed step", () =>
    Effect.gen(function*() {
      const [on] = yield* processes(1)
      for (const ifFailed of ["next", "stop"] as const) {
        const { step } = Once.marks(yield* store, { fingerprint: "3", ifFailed })
        yield* Effect.flip(on!(Once.run("schema", step("schema", () => Effect.fail("no space left")))))
        const next = yield* Effect.exit(on!(Once.run("schema", step("schema", () => Effect.void))))
        assert.strictEqual(Exit.isSuccess(next), ifFailed === "next")
        if (Exit.isFailure(next)) {
          const error = yield* Effect.flip(next)
          assert.instanceOf(error, Once.FailedBefore)
          assert.include(String(error), "no space left")
        }
      }
    }))

  it.effect("an interruption does not count as a failure", () =>
    Effect.gen(function*() {
      const [on] = yield* processes(1)
      const { step } = Once.marks(yield* store, { fingerprint: "3", ifFailed: "stop" })
      const working = yield* Effect.forkChild(on!(Once.run("schema", step("schema", () => Effect.never))), immediately)
      yield* Fiber.interrupt(working)
      assert.strictEqual((yield* on!(Once.run("schema", step("schema", () => Effect.void))))._tag, "Done")
    }))
})

describe("a waiter of Once.run", () => {
  /** Another process keeps the lock. The step's result is there after three seconds, unless `done` is replaced. */
  const waiter = (options: LockOptions, done?: (result: Option.Option<string>) => Done, isDown = false) =>
    Effect.gen(function*() {
      const stub = yield* backend(() => isDown ? { tryAcquire: () => Effect.fail(unreachable("acquire")) } : {})
      const held = yield* hold(stub.real, "schema", "another")
      const result = Effect.map(Clock.currentTimeMillis, (now) => now < 3000 ? Option.none() : Option.some("v2"))
      const step = { done: Effect.flatMap(result, done ?? Effect.succeed), work: () => Effect.succeed("own") }
      const fiber = yield* Effect.forkChild(stub.provide(Once.run("schema", step, options)), immediately)
      return { ...stub, fiber, held }
    })
  type Done = Effect.Effect<Option.Option<string>, string>
  const alreadyDone = Exit.succeed({ _tag: "AlreadyDone", value: "v2" } as const)

  it.effect("it gets the result without the lock, and leaves the queue", () =>
    Effect.gen(function*() {
      const { fiber, provide } = yield* waiter({})
      yield* TestClock.adjust("10 seconds")
      assert.deepStrictEqual(fiber.pollUnsafe(), alreadyDone)
      assert.deepStrictEqual(yield* provide(Lock.health), { held: 0, waiting: 0 })
    }))

  it.effect("it reads the mark once more before it fails, also in an outage", () =>
    Effect.gen(function*() {
      const slow = yield* waiter({ wait: "4 seconds", schedule: Schedule.spaced("1 hour") })
      const down = yield* waiter({ outageBudget: "4 seconds" }, undefined, true)
      const early = yield* waiter({ wait: "2 seconds" })
      yield* TestClock.adjust("4 seconds")
      assert.deepStrictEqual([slow.fiber.pollUnsafe(), down.fiber.pollUnsafe()], [alreadyDone, alreadyDone])
      assert.include(yield* Effect.flip(Fiber.join(early.fiber)), { _tag: "LockContended", reason: "WaitOver" })
    }))

  for (const [name, blocked] of Object.entries({ fails: Effect.fail("locked"), hangs: Effect.never })) {
    it.effect(`it goes on waiting if \`done\` ${name} beside the holder's work`, () =>
      Effect.gen(function*() {
        let isBlocked = false
        const { fiber, held } = yield* waiter({}, (result) => isBlocked ? blocked : Effect.succeed(result))
        isBlocked = true
        yield* TestClock.adjust("20 seconds")
        assert.isUndefined(fiber.pollUnsafe())
        isBlocked = false
        yield* held.release
        yield* TestClock.adjust("10 seconds")
        assert.deepStrictEqual(fiber.pollUnsafe(), alreadyDone)
      }))
  }

  it.effect("a check that blocks is neither cancelled nor repeated, and does not hold up the wait", () =>
    Effect.gen(function*() {
      let [checks, cancelled] = [0, 0]
      const blocked = Effect.onInterrupt(Effect.never, () => Effect.sync(() => cancelled++))
      const { fiber } = yield* waiter({ wait: "1 minute" }, () => checks++ === 0 ? Effect.succeedNone : blocked)
      yield* TestClock.adjust("59 seconds")
      assert.deepStrictEqual([checks, cancelled], [2, 0])
      yield* TestClock.adjust("1 second")
      assert.include(yield* Effect.flip(fiber.pollUnsafe()!), { _tag: "LockContended" })
      assert.deepStrictEqual([checks, cancelled], [2, 1])
    }))

  it.effect("it gets the result of a slow check", () =>
    Effect.gen(function*() {
      const { fiber } = yield* waiter({}, (result) => Effect.delay(Effect.succeed(result), "2 seconds"))
      yield* TestClock.adjust("20 seconds")
      assert.deepStrictEqual(fiber.pollUnsafe(), alreadyDone)
    }))

  it.effect("it can be interrupted while it checks, and leaves nothing behind", () =>
    Effect.gen(function*() {
      let checks = 0
      const { fiber, held, provide } = yield* waiter({}, () => checks++ === 0 ? Effect.succeedNone : Effect.never)
      yield* TestClock.adjust("4 seconds")
      assert.strictEqual(checks, 2)
      yield* Fiber.interrupt(fiber)
      yield* held.release
      assert.isTrue(Option.isSome(yield* provide(Lock.guardIfAvailable(Effect.void, "schema"))))
    }))
})
