import { assert, describe, it } from "@effect/vitest"
import { Clock, Config, ConfigProvider, Deferred, Duration, Effect, Fiber, Layer, Option } from "effect"
import { Lock, LockBackend, type LockBackendError } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { type Operations, operationsWith } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"

const ttl = Duration.seconds(30)
const budget = Duration.seconds(5)

const operations = operationsWith({ key: "key", ttl, budget, willWait: true })

const isGranted = (locks: Operations, ownerId: string) =>
  Effect.map(locks.attemptOutcome(ownerId), (outcome) => outcome === "Acquired")

const waitFor = (locks: Operations, ownerId: string) =>
  Effect.andThen(locks.queue(ownerId), () => Effect.forkChild(locks.awaitTurn(ownerId), immediately))

const ended = (fibers: ReadonlyArray<Fiber.Fiber<unknown, unknown>>) =>
  fibers.map((fiber) => fiber.pollUnsafe() !== undefined)

// The number of entries of each kind in a store.
const sizes = (store: Memory.Store) => {
  const spaces = [...store.spaces.values()]
  return {
    grants: spaces.reduce((sum, { grants }) => sum + grants.size, 0),
    waiters: spaces.reduce((sum, { queues }) => sum + queues.size, 0),
    tombstones: store.dead.answered.size + store.dead.unanswered.size
  }
}

const twoInstances = Effect.gen(function*() {
  const store = yield* Memory.makeStore()
  return {
    store,
    first: operations(yield* Memory.make({ store })),
    second: operations(yield* Memory.make({ store }))
  }
})

describe("Memory", () => {
  describe("the size of a store", () => {
    it.effect("100,000 grants of one key leave the last 1,024 owner ids and nothing else", () =>
      Effect.gen(function*() {
        const { store, first } = yield* twoInstances
        for (let round = 0; round < 100_000; round++) {
          const { handle } = yield* first.acquire(`owner-${round}`)
          yield* first.release(`owner-${round}`, handle)
        }
        assert.deepStrictEqual(sizes(store), { grants: 0, waiters: 0, tombstones: 1024 })
      }))

    it.effect("100,000 keys that were held once leave no entry", () =>
      Effect.gen(function*() {
        const { store, first } = yield* twoInstances
        for (let index = 0; index < 100_000; index++) {
          const { handle } = yield* first.acquire(`owner-${index}`, { key: `key-${index}` })
          yield* first.release(`owner-${index}`, handle, { key: `key-${index}` })
        }
        assert.strictEqual(sizes(store).grants, 0)
      }))

    it.effect("the store drops expired leases when it grants others", () =>
      Effect.gen(function*() {
        const { store, first } = yield* twoInstances
        for (let round = 0; round < 20; round++) {
          for (let index = 0; index < 1000; index++) {
            yield* first.acquire(`${round}-${index}`, { key: `${round}-${index}` })
          }
          yield* TestClock.adjust(ttl)
        }
        assert.isAtMost(sizes(store).grants, 2048)
      }))

    it.effect("an owner id that was released without a handle is refused for a minute, and then forgotten", () =>
      Effect.gen(function*() {
        const { store, first } = yield* twoInstances
        for (let index = 0; index < 2000; index++) yield* first.release(`owner-${index}`)
        assert.strictEqual(sizes(store).tombstones, 2000)
        yield* TestClock.adjust("59 seconds")
        assert.isFalse(yield* isGranted(first, "owner-0"))
        assert.isFalse(yield* isGranted(first, "owner-1999"))
        yield* TestClock.adjust("1 second")
        assert.isTrue(yield* isGranted(first, "another"))
        assert.strictEqual(sizes(store).tombstones, 0)
      }))

    it.effect("waiters that are interrupted leave the queue", () =>
      Effect.gen(function*() {
        const { store, first, second } = yield* twoInstances
        yield* first.acquire("holder")
        const waiters = yield* Effect.forEach(["a", "b", "c"], (ownerId) => waitFor(second, ownerId))
        assert.strictEqual(sizes(store).waiters, 1)
        yield* Fiber.interruptAll(waiters)
        assert.strictEqual(sizes(store).waiters, 0)
      }))
  })

  describe("wake-ups", () => {
    it.effect("each release wakes one waiter, in order of arrival", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        yield* first.acquire("holder")
        const waiters = yield* Effect.forEach(["a", "b", "c"], (ownerId) => waitFor(second, ownerId))
        let holder = "holder"
        for (const [index, next] of ["a", "b", "c"].entries()) {
          yield* first.release(holder)
          yield* TestClock.adjust(0)
          assert.deepStrictEqual(ended(waiters), [true, index >= 1, index >= 2])
          yield* second.acquire(next)
          yield* TestClock.adjust("1 second")
          assert.deepStrictEqual(ended(waiters), [true, index >= 1, index >= 2])
          holder = next
        }
      }))

    it.effect("the next waiter is woken after 50 ms if the woken one makes no attempt", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        yield* first.acquire("holder")
        const waiters = yield* Effect.forEach(["a", "b", "c"], (ownerId) => waitFor(second, ownerId))
        yield* first.release("holder")
        yield* TestClock.adjust("49 millis")
        assert.deepStrictEqual(ended(waiters), [true, false, false])
        yield* TestClock.adjust("1 millis")
        assert.deepStrictEqual(ended(waiters), [true, true, false])
        yield* TestClock.adjust("50 millis")
        assert.deepStrictEqual(ended(waiters), [true, true, true])
      }))

    it.effect("the next waiter is woken if the woken one is interrupted before it runs", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        yield* first.acquire("holder")
        const waiters = yield* Effect.forEach(["a", "b", "c"], (ownerId) => waitFor(second, ownerId))
        yield* Effect.tap(first.release("holder"), () => Effect.sync(() => waiters[0]?.interruptUnsafe()))
        yield* TestClock.adjust(0)
        assert.deepStrictEqual(ended(waiters), [true, true, false])
      }))

    it.effect("the next waiter is woken if the woken one gives up", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        yield* first.acquire("holder")
        const waiters = yield* Effect.forEach(["a", "b", "c"], (ownerId) => waitFor(second, ownerId))
        yield* first.release("holder")
        yield* second.release("a")
        yield* TestClock.adjust(0)
        assert.deepStrictEqual(ended(waiters), [true, true, false])
      }))

    it.effect("the third waiter is woken if the first makes no attempt and the second is interrupted", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        yield* first.acquire("holder")
        const waiters = yield* Effect.forEach(["a", "b", "c"], (ownerId) => waitFor(second, ownerId))
        yield* first.release("holder")
        yield* TestClock.adjust("10 millis")
        yield* Fiber.interrupt(waiters[1]!)
        yield* TestClock.adjust("50 millis")
        assert.deepStrictEqual(ended(waiters), [true, true, true])
      }))

    it.effect("a break wakes a waiter only if it has now", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        yield* first.acquire("holder")
        const waiter = yield* waitFor(second, "a")
        assert.strictEqual(yield* first.breakLock("holder", false), "Draining")
        yield* TestClock.adjust(0)
        assert.deepStrictEqual(ended([waiter]), [false])
        assert.strictEqual(yield* first.breakLock("holder", true), "Broken")
        yield* TestClock.adjust(0)
        assert.deepStrictEqual(ended([waiter]), [true])
      }))
  })

  describe("requests for an old or draining grant", () => {
    it.effect("a renewal after expiry returns Gone, even if the lock is still free", () =>
      Effect.gen(function*() {
        const { first } = yield* twoInstances
        const { handle } = yield* first.acquire("owner")
        yield* TestClock.adjust(ttl)
        const reply = yield* first.renew("owner", handle)
        assert.deepStrictEqual(reply, { _tag: "Lost", reason: "Gone" })
      }))

    it.effect("a release with the handle of an earlier grant frees nothing", () =>
      Effect.gen(function*() {
        const { first } = yield* twoInstances
        const old = yield* first.acquire("owner")
        yield* TestClock.adjust(ttl)
        yield* first.acquire("owner")
        assert.strictEqual(yield* first.release("owner", old.handle), "NotHeld")
        assert.strictEqual((yield* first.inspect()).length, 1)
      }))

    it.effect("a replay by the holder does not extend a draining lock", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        yield* first.acquire("owner")
        yield* second.breakLock("owner", false)
        assert.isFalse(yield* isGranted(first, "owner"))
        yield* TestClock.adjust(ttl)
        assert.isTrue(yield* isGranted(second, "another"))
      }))
  })

  describe("clocks", () => {
    it.effect("setting the wall clock does not move an expiry", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        yield* TestClock.setTime(1_000_000)
        yield* first.acquire("owner")
        yield* TestClock.setTime(0)
        yield* TestClock.adjust(Duration.subtract(ttl, Duration.millis(1)))
        assert.isFalse(yield* isGranted(second, "another"))
        yield* TestClock.adjust(1)
        assert.isTrue(yield* isGranted(second, "another"))
      }))

    it.effect("fencing tokens start at the wall clock, come in blocks, and never go back with it", () =>
      Effect.gen(function*() {
        const { first } = yield* twoInstances
        yield* TestClock.setTime(1_700_000_000_000)
        const start = 1_700_000_000_000n * 2048n
        assert.deepStrictEqual((yield* first.acquire("1", { key: "a" })).fencingToken, Option.some(start))
        assert.deepStrictEqual((yield* first.acquire("2", { key: "b" })).fencingToken, Option.some(start + 16n))
        yield* TestClock.setTime(0)
        assert.deepStrictEqual((yield* first.acquire("3", { key: "c" })).fencingToken, Option.some(start + 32n))
      }))

    it.effect("a store that is given a clock uses it instead of the fiber's", () =>
      Effect.gen(function*() {
        const store = yield* Memory.makeStore({ clock: yield* Clock.Clock })
        const locks = operations(yield* Memory.make({ store }))
        const elsewhere = TestClock.withLive(isGranted(locks, "another"))
        yield* locks.acquire("owner")
        assert.isFalse(yield* elsewhere)
        yield* TestClock.adjust(ttl)
        assert.isTrue(yield* elsewhere)
      }))
  })

  describe("fibers with different clocks", () => {
    it.effect("a fiber with another clock can't acquire or renew while a lease is held", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        const { handle } = yield* first.acquire("owner")
        const requests: ReadonlyArray<Effect.Effect<unknown, LockBackendError>> = [
          second.tryAcquire("another"),
          second.tryAcquire("another", { key: "other key" }),
          first.renew("owner", handle)
        ]
        for (const request of requests) {
          const { outcome, reason } = yield* Effect.flip(TestClock.withLive(request))
          assert.deepStrictEqual([reason._tag, outcome], ["Misconfigured", "none"])
          assert.match(reason.detail, /one clock.*makeStore\(\{ clock \}\)/)
        }
        assert.isFalse(yield* isGranted(second, "another"))
      }))

    it.effect("a fiber with another clock can inspect and release a lease, and then acquire one", () =>
      Effect.gen(function*() {
        const { first, second } = yield* twoInstances
        const { handle } = yield* first.acquire("owner")
        yield* TestClock.withLive(Effect.gen(function*() {
          const [holder] = yield* second.inspect()
          assert.deepStrictEqual(holder!.remaining, Option.some(ttl))
          yield* second.release("owner", handle)
          assert.isTrue(yield* isGranted(second, "another"))
        }))
        assert.strictEqual((yield* Effect.flip(first.tryAcquire("third"))).reason._tag, "Misconfigured")
      }))

    it.effect("a lease that has expired on its own clock does not block a fiber with another clock", () =>
      Effect.gen(function*() {
        const { first } = yield* twoInstances
        yield* first.acquire("owner")
        yield* TestClock.adjust(ttl)
        assert.isTrue(yield* TestClock.withLive(isGranted(first, "another")))
      }))
  })

  describe("a layer", () => {
    const constant = Memory.layer()
    const whileHeld = (by: Layer.Layer<LockBackend>, other: Layer.Layer<LockBackend>) =>
      Effect.gen(function*() {
        const held = yield* Deferred.make<void>()
        const over = yield* Deferred.make<void>()
        const work = Effect.andThen(Deferred.succeed(held, undefined), Deferred.await(over))
        const run = Effect.runPromise(work.pipe(Lock.guard("key"), Effect.provide(by)))
        yield* Deferred.await(held)
        const inside = Lock.guardIfAvailable(Effect.succeed("inside"), "key").pipe(Effect.provide(other))
        const answer = yield* Effect.promise(() => Effect.runPromise(inside))
        yield* Deferred.succeed(over, undefined)
        yield* Effect.promise(() => run)
        return Option.isSome(answer)
      })

    it.live("separate runs that use the same layer exclude each other", () =>
      Effect.gen(function*() {
        assert.isFalse(yield* whileHeld(constant, constant))
        const configured = Memory.layerConfig({ namespace: Config.succeed("app") }).pipe(Layer.orDie)
        assert.isFalse(yield* whileHeld(configured, configured))
      }))

    it.live("two calls of layer create two stores", () =>
      Effect.gen(function*() {
        assert.isTrue(yield* whileHeld(constant, Memory.layer()))
      }))

    for (const test of ["one", "another"]) {
      it.effect(`${test} test in virtual time finds the shared layer's store empty`, () =>
        Effect.gen(function*() {
          const locks = operations(yield* Effect.provide(LockBackend, constant))
          yield* locks.acquire(test, { key: "left by a test" })
        }))
    }
  })

  describe("options", () => {
    it.effect("with an invalid namespace, every operation fails with Misconfigured", () =>
      Effect.gen(function*() {
        const backend = yield* Memory.make({ namespace: "line\nbreak" })
        const key = "key"
        const request = { key, ownerId: "owner", handle: "1", ttl, budget, metadata: {}, willWait: true, now: true }
        assert(backend.awaitTurn !== undefined && backend.break !== undefined)
        const failures = yield* Effect.all([
          Effect.flip(backend.tryAcquire(request)),
          Effect.flip(backend.renew(request)),
          Effect.flip(backend.release({ ...request, handle: Option.none(), unanswered: true })),
          Effect.flip(backend.inspect(request)),
          Effect.flip(backend.awaitTurn(request)),
          Effect.flip(backend.break(request))
        ])
        assert.deepStrictEqual(
          failures.map(({ operation, reason }) => [operation, reason._tag]),
          ["acquire", "renew", "release", "inspect", "awaitTurn", "break"].map((name) => [name, "Misconfigured"])
        )
        assert.include(failures[0].message, "namespace")
      }))

    it.effect("with an option of the wrong type, tryAcquire fails with Misconfigured", () =>
      Effect.gen(function*() {
        // As plain JavaScript may pass them.
        const wrong: ReadonlyArray<readonly [unknown, RegExp]> = [
          [{ namespace: 1 }, /namespace is 1/],
          [{ defaults: "30 seconds" }, /the defaults/],
          [{ defaults: { ttl: -1 } }, /the defaults: .*ttl/],
          [{ store: {} }, /store must come from makeStore/]
        ]
        for (const [options, message] of wrong) {
          const locks = operations(yield* Memory.make(options as Memory.Options))
          const error = yield* Effect.flip(locks.tryAcquire("owner"))
          assert.strictEqual(error.reason._tag, "Misconfigured")
          assert.match(error.reason.detail, message)
        }
      }))

    it.effect("layers have separate stores unless they are given the same one", () =>
      Effect.gen(function*() {
        const store = yield* Memory.makeStore()
        const free = (ownerId: string) =>
          Effect.flatMap(LockBackend, (backend) => isGranted(operations(backend), ownerId))
        assert.isTrue(yield* Effect.provide(free("1"), Memory.layer()))
        assert.isTrue(yield* Effect.provide(free("2"), Memory.layer()))
        assert.isTrue(yield* Effect.provide(free("3"), Memory.layer({ store })))
        assert.isFalse(yield* Effect.provide(free("4"), Memory.layer({ store })))
      }))

    it.effect("layerConfig reads namespace and defaults", () =>
      Effect.gen(function*() {
        const layer = Memory.layerConfig({
          namespace: Config.String("LOCK_NAMESPACE"),
          defaults: { ttl: Config.Duration("LOCK_TTL") }
        }).pipe(Layer.provide(ConfigProvider.layer(
          ConfigProvider.fromUnknown({ LOCK_NAMESPACE: "app", LOCK_TTL: "7 seconds" })
        )))
        const backend = yield* Effect.provide(LockBackend, layer)
        assert.deepStrictEqual(backend.defaults?.ttl, Duration.seconds(7))
      }))
  })
})
