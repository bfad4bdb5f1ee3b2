/** Several locks at once: all of some keys, or any one of them. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Fiber, Logger, Option, type Scope } from "effect"
import { type Lease, Lock, LockBackend, LockContended, type LockOptions, withLock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { backend, start, steal } from "./backends.ts"

/** Programs that share a store, as processes share a server. */
const programs = (count: number) =>
  Effect.gen(function*() {
    const store = Memory.makeStoreUnsafe()
    yield* TestClock.adjust(0)
    return yield* Effect.forEach(Array.from({ length: count }), () =>
      Effect.map(Memory.make({ store }), (service) => ({
        service,
        on: Effect.provideService(LockBackend, service),
        holders: (key: string) => service.inspect({ key, budget: service.capabilities.minTtl })
      })))
  })

describe("keys that are no list", () => {
  it.effect("are refused, also a string, which would be taken for its characters", () =>
    Effect.gen(function*() {
      const { provide, sent } = yield* backend()
      for (const keys of ["account/7", "a", "", Object("account/7"), 7, { key: "a" }, undefined, null]) {
        for (const ask of [Lock.guardAll(Effect.void, keys), Lock.withLocks(keys), Lock.withLockOfAny(keys)]) {
          const error = yield* Effect.flip(provide(Effect.asVoid<unknown, Error, LockBackend | Scope.Scope>(ask)))
          assert.include<object>(error, { _tag: "InvalidLockRequest", field: "keys" })
          assert.include(error.message, "put a single key in brackets")
        }
      }
      assert.isEmpty(sent)
    }))
})

describe("the locks of all keys", () => {
  it.effect("are taken in one order, so that nobody waits in a circle, and released together", () =>
    Effect.gen(function*() {
      const [a, b] = yield* programs(2)
      const inside = new Set<string>()
      const taken = new Map<string, number>()
      const orders = [["x", "y", "z"], ["z", "y", "x"], ["y", "z"], ["x", "x"]]
      const work = (keys: ReadonlyArray<string>) =>
        Effect.acquireUseRelease(
          Effect.sync(() => {
            for (const key of new Set(keys)) {
              assert.isFalse(inside.has(key))
              inside.add(key)
            }
          }),
          () => Effect.sleep("10 millis"),
          () =>
            Effect.sync(() => {
              for (const key of new Set(keys)) {
                inside.delete(key)
                taken.set(key, (taken.get(key) ?? 0) + 1)
              }
            })
        ).pipe(Lock.guardAll(keys))
      const callers = Array.from({ length: 40 }, (_, index) => (index % 2 === 0 ? a! : b!).on(work(orders[index % 4]!)))
      const all = yield* Effect.forkChild(Effect.all(callers, { concurrency: "unbounded" }), start)
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(all)
      assert.deepStrictEqual(taken, new Map([["x", 30], ["y", 30], ["z", 30]]))
    }))

  it.effect("taken inside of one that comes after them are worth a warning, once", () =>
    Effect.gen(function*() {
      const [a, b] = yield* programs(2)
      const lines: Array<string> = []
      const logger = Logger.layer([Logger.make(({ message }) => void lines.push(String(message)))])
      const inner = Lock.guardAll(Effect.void, ["a", "c"])
      yield* Effect.provide(a!.on(Lock.guard(b!.on(inner), "b")), logger)
      yield* Effect.provide(a!.on(Lock.guard(inner, "A")), logger)
      assert.deepStrictEqual(lines, [])
      yield* Effect.provide(b!.on(Lock.guard(Effect.andThen(inner, inner), "b")), logger)
      assert.lengthOf(lines.filter((line) => line.includes("the lock \"a\" is taken while \"b\" is held")), 1)
    }))

  it.effect("share one wait, and who does not get the next gives back those before at once", () =>
    Effect.gen(function*() {
      const [a, b] = yield* programs(2)
      yield* a!.on(withLock("b"))
      const first = yield* Effect.forkChild(a!.on(Lock.guard(Effect.sleep("300 millis"), "a")), start)
      const caller = yield* Effect.forkChild(
        Effect.scoped(Effect.gen(function*() {
          const exit = yield* Effect.exit(Lock.withLocks(["c", "b", "a"], { wait: "1 second" }))
          return { exit, left: yield* Lock.inspect("a") }
        })).pipe(b!.on),
        start
      )
      yield* TestClock.adjust("500 millis")
      yield* Fiber.join(first)
      assert.lengthOf(yield* b!.holders("a"), 1)
      yield* TestClock.adjust("600 millis")
      const { exit, left } = yield* Fiber.join(caller)
      const error = Option.getOrUndefined(Exit.findErrorOption(exit))
      assert(error instanceof LockContended && error.key === "b", String(error))
      assert.strictEqual(Math.round(Duration.toMillis(error.waited)), 1000)
      assert.deepStrictEqual(left, [])
    }))

  it.effect("leave nothing when the caller is interrupted in the middle", () =>
    Effect.gen(function*() {
      const [a, b] = yield* programs(2)
      yield* a!.on(withLock("c"))
      const caller = yield* Effect.forkChild(Effect.scoped(Lock.withLocks(["a", "b", "c"])).pipe(b!.on), start)
      yield* TestClock.adjust("100 millis")
      assert.lengthOf(yield* b!.holders("b"), 1)
      yield* Fiber.interrupt(caller)
      assert.deepStrictEqual([...yield* b!.holders("a"), ...yield* b!.holders("b")], [])
    }))

  it.effect("end the work, and the region that took them, when one of them is lost", () =>
    Effect.gen(function*() {
      const ways = {
        guardAll: Effect.never.pipe(Lock.guardAll(["a", "b"])),
        scoped: Lock.scoped(Effect.andThen(Lock.withLocks(["a", "b"]), Effect.never))
      }
      for (const [name, way] of Object.entries(ways)) {
        const [a] = yield* programs(1)
        const caller = yield* Effect.forkChild(Effect.flip(way.pipe(a!.on)), start)
        yield* TestClock.adjust("1 second")
        yield* steal(a!.service, "b")
        yield* TestClock.adjust("30 seconds")
        const error = yield* Fiber.join(caller)
        assert.isTrue(error._tag === "LockLost" && error.key === "b", name)
      }
    }))

  it.effect("are refused without a key, or with one that can't be, before anything is sent", () =>
    Effect.gen(function*() {
      const [a] = yield* programs(1)
      for (const [keys, field] of [[[], "keys"], [["a", ""], "key"]] as const) {
        const error = yield* Effect.flip(Effect.scoped(Lock.withLocks(keys))).pipe(a!.on)
        assert.isTrue(error._tag === "InvalidLockRequest" && error.field === field)
      }
      const restless = yield* Effect.flip(Effect.scoped(Lock.withLockOfAny(["a"], { slice: 0 }))).pipe(a!.on)
      assert.isTrue(restless._tag === "InvalidLockRequest" && restless.field === "slice")
      assert.deepStrictEqual(yield* a!.holders("a"), [])
    }))
})

describe("the lock of any key", () => {
  it.effect("is held by as many as there are keys, everybody is served, and each key's token grows", () =>
    Effect.gen(function*() {
      const all = yield* programs(3)
      const tokens = new Map<string, bigint>()
      const seen = { inside: 0, most: 0, served: 0 }
      const work = (lease: Lease) =>
        Effect.gen(function*() {
          const token = Option.getOrThrow(lease.fencingToken)
          assert.isTrue(token > (tokens.get(lease.key) ?? 0n))
          tokens.set(lease.key, token)
          seen.most = Math.max(seen.most, ++seen.inside)
          yield* Effect.sleep("50 millis")
          seen.inside--
          seen.served++
        })
      const call = Effect.scoped(Effect.flatMap(Lock.withLockOfAny(["a", "b", "c"]), work))
      const callers = yield* Effect.forkChild(
        Effect.forEach(Array.from({ length: 60 }), (_, index) => call.pipe(all[index % 3]!.on), {
          concurrency: "unbounded"
        }),
        start
      )
      yield* TestClock.adjust("2 minutes")
      yield* Fiber.join(callers)
      assert.deepStrictEqual(seen, { inside: 0, most: 3, served: 60 })
    }))

  it.effect("is contention when the wait is over, and leaves nothing", () =>
    Effect.gen(function*() {
      const [a, b] = yield* programs(2)
      yield* a!.on(Lock.withLocks(["a", "b"]))
      const options: LockOptions = { wait: "2500 millis" }
      const caller = yield* Effect.forkChild(
        Effect.flip(Effect.scoped(Lock.withLockOfAny(["a", "b"], options))).pipe(b!.on),
        start
      )
      yield* TestClock.adjust("2400 millis")
      assert.isUndefined(caller.pollUnsafe())
      yield* TestClock.adjust("200 millis")
      const error = yield* Fiber.join(caller)
      assert(error._tag === "LockContended")
      // Not of the last slice alone.
      assert.strictEqual(Math.round(Duration.toMillis(error.waited)), 2500)
      assert.isAtLeast(error.attempts, 6)
    }))

  it.effect("is refused at once to who holds them all, and would wait for itself", () =>
    Effect.gen(function*() {
      const [a, b] = yield* programs(2)
      const all = ["a", "b"]
      const any = Lock.withLockOfAny(all)
      for (const again of [Lock.guardAll(Effect.scoped(any), all), Effect.andThen(Lock.withLocks(all), any)]) {
        const caller = yield* Effect.forkChild(Effect.flip(Effect.scoped(a!.on(again))), start)
        yield* TestClock.adjust(0)
        const exit = caller.pollUnsafe()
        assert.deepInclude(exit?._tag === "Success" ? exit.value : {}, { _tag: "LockContended", reason: "Self" })
      }
      // One that somebody else holds will be free.
      const other = yield* Effect.forkChild(b!.on(Lock.guard(Effect.sleep("3 seconds"), "b")), start)
      const caller = yield* Effect.forkChild(a!.on(Lock.guard(Effect.scoped(any), "a")), start)
      yield* TestClock.adjust("5 seconds")
      yield* Fiber.join(other)
      assert.strictEqual((yield* Fiber.join(caller)).key, "b")
    }))
})

describe("the lease of the running code", () => {
  it.effect("is found by its key in a guard and in a region, and nowhere else", () =>
    Effect.gen(function*() {
      const [a] = yield* programs(1)
      const found = Effect.map(Lock.current("k"), Option.map(({ key }) => key))
      const seen = yield* Effect.gen(function*() {
        return [
          yield* found,
          yield* Lock.guard(found, "k"),
          yield* Lock.scoped(Effect.andThen(withLock("k"), found)),
          yield* Lock.guard(Lock.detached(found), "k"),
          yield* Lock.guard(found, "other")
        ]
      }).pipe(a!.on)
      const [k, none] = [Option.some("k"), Option.none<string>()]
      assert.deepStrictEqual(seen, [none, k, k, none, none])
    }))
})
