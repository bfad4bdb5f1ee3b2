/**
 * The requests that the protocol over versioned records sends, and its behaviour beyond what the laws check.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Scheduler, Stream } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as Records from "effect-lock/layers/Records"
import { TestClock } from "effect/testing"
import type { Acquired, Held } from "../../../src/LockBackend.ts"
import { type Fault, MemoryRecords } from "../../support/backends/memoryRecords.ts"
import { granted, operationsWith } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { sized } from "../../support/size.ts"

const ttl = Duration.seconds(10)
const budget = Duration.seconds(3)
const operations = operationsWith({ ttl, budget, willWait: true })

/** One process, and its operations on one key. */
const open = (memory: MemoryRecords, key = "k", changes?: Partial<Records.Store>, namespace?: string) =>
  Effect.map(Records.make(memory.store(changes), { namespace }), (backend) => operations(backend, { key }))

/** The answer to a process that starts, tries once and ends. */
const oneShot = (memory: MemoryRecords, changes?: Partial<Records.Store>) =>
  Effect.flatMap(open(memory, "k", changes), ({ attemptOutcome }) => attemptOutcome("one-shot"))

const recordIn = (memory: MemoryRecords) => JSON.parse(memory.entries.get("n-/l-k")?.text ?? "{}")

const handleOf = (reply: Acquired | Held): string => granted(reply).handle

describe("requests", () => {
  it.effect("a renewal, a release, a refusal and retaking a lock that this process released take one request each", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const [a, b] = [yield* open(memory), yield* open(memory)]
      const count: Record<string, ReadonlyArray<string>> = {}
      const counted = <A, E>(what: string, effect: Effect.Effect<A, E>) =>
        Effect.tap(effect, () => Effect.sync(() => count[what] = memory.operations()))
      const first = handleOf(yield* counted("never used", a.tryAcquire("a1")))
      const renewed = yield* counted("renewed", a.renew("a1", first))
      assert(renewed._tag === "Renewed")
      yield* counted("held", b.tryAcquire("b1"))
      yield* counted("released", a.release("a1", renewed.handle))
      const second = handleOf(yield* counted("released by this process", a.tryAcquire("a2")))
      yield* a.release("a2", second)
      memory.operations()
      const third = handleOf(yield* counted("polled and free", b.tryAcquire("b1")))
      yield* b.release("b1", third)
      memory.operations()
      // The process wrongly assumes, once, that no other process uses the lock.
      const fourth = handleOf(yield* counted("released by another, the first time", a.tryAcquire("a3")))
      yield* a.release("a3", fourth)
      yield* b.release("b2", handleOf(yield* b.tryAcquire("b2")))
      memory.operations()
      handleOf(yield* counted("released by another", a.tryAcquire("a4")))
      yield* TestClock.adjust(ttl)
      handleOf(yield* counted("its holder died", b.tryAcquire("b3")))
      assert.deepStrictEqual(count, {
        "never used": ["read", "write"],
        renewed: ["write"],
        held: ["read"],
        released: ["write"],
        "released by this process": ["write"],
        "polled and free": ["read", "write"],
        "released by another, the first time": ["write", "read", "write"],
        "released by another": ["read", "write"],
        // The three in the middle check the age.
        "its holder died": ["read", "read", "write", "read", "write"]
      })
    }))

  it.effect("a lost answer costs one more read, and the operation succeeds", () =>
    Effect.gen(function*() {
      const lost: ReadonlyArray<Fault> = [{ _tag: "Reset", applied: true }, { _tag: "Twice" }]
      for (const fault of lost) {
        const memory = new MemoryRecords()
        const a = yield* open(memory)
        const failNext = Effect.sync(() => {
          memory.operations()
          memory.failNext("write", fault)
        })
        yield* failNext
        const handle = handleOf(yield* a.tryAcquire("a"))
        assert.deepStrictEqual(memory.operations(), ["read", "write", "read"])
        yield* failNext
        const renewed = yield* a.renew("a", handle)
        assert(renewed._tag === "Renewed")
        assert.deepStrictEqual(memory.operations(), ["write", "read"])
        yield* failNext
        assert.strictEqual(yield* a.release("a", renewed.handle), "Released")
        assert.deepStrictEqual(memory.operations(), ["write", "read"])
      }
    }))

  it.effect("checking that the store enforces conditions costs three more requests in all", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const a = yield* open(memory, "k", { isConditional: undefined })
      for (const [ownerId, requests] of Object.entries({ a: 4, b: 3, c: 2, d: 2 })) {
        yield* a.release(ownerId, handleOf(yield* a.tryAcquire(ownerId)))
        assert.lengthOf(memory.operations(), requests)
      }
    }))

  it.effect("a renewal takes three requests however many callers gave up, and the record stays small", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const [a, b] = [yield* open(memory), yield* open(memory)]
      const handle = handleOf(yield* a.tryAcquire("a"))
      for (let caller = 0; caller < 100; caller++) yield* b.release(`b${caller}`)
      assert.lengthOf(recordIn(memory).dead, 32)
      memory.operations()
      assert.strictEqual((yield* a.renew("a", handle))._tag, "Renewed")
      assert.deepStrictEqual(memory.operations(), ["write", "read", "write"])
    }))

  it.effect("a renewal or release with the handle of another lock sends nothing", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const handle = handleOf(yield* (yield* open(memory)).tryAcquire("a"))
      memory.operations()
      for (const other of [yield* open(memory, "other"), yield* open(memory, "k", {}, "other")]) {
        assert.strictEqual((yield* other.renew("a", handle))._tag, "Lost")
        assert.strictEqual(yield* other.release("a", handle), "NotHeld")
      }
      assert.deepStrictEqual(memory.operations(), [])
    }))

  it.effect("a renewal succeeds if its write times out and takes effect soon afterwards", () =>
    Effect.gen(function*() {
      for (const part of [undefined, { permits: 1, limit: 2 }]) {
        const memory = new MemoryRecords()
        const { backend: service } = yield* open(memory)
        const request = { key: "k", ownerId: "a", budget, ttl, part }
        const handle = handleOf(yield* service.tryAcquire({ ...request, metadata: {}, willWait: false }))
        // A request's timeout is a second.
        memory.failNext("write", { _tag: "Late", by: 1300 })
        const renewing = yield* Effect.forkChild(service.renew({ ...request, handle }), immediately)
        while (renewing.pollUnsafe() === undefined) yield* TestClock.adjust(10)
        assert.strictEqual((yield* Fiber.join(renewing))._tag, "Renewed")
      }
    }))

  it.effect("an operation does not resend a write that was not applied", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const a = yield* open(memory)
      memory.fault = (operation) => operation === "write" ? { _tag: "Reset", applied: false } : undefined
      assert.strictEqual((yield* Effect.flip(a.tryAcquire("a"))).outcome, "unknown")
      assert.deepStrictEqual(memory.operations(), ["read", "write", "read"])
    }))
})

describe("an attempt that arrives after its caller has given up", () => {
  it.effect("the store refuses the late write, whether the lock was new, free or expired", () =>
    Effect.gen(function*() {
      for (const before of ["nothing", "free", "over"]) {
        const memory = new MemoryRecords()
        const [a, b] = [yield* open(memory), yield* open(memory)]
        if (before !== "nothing") {
          const handle = handleOf(yield* b.tryAcquire("b"))
          if (before === "free") yield* b.release("b", handle)
          else yield* TestClock.adjust(ttl)
        }
        memory.failNext("write", { _tag: "Late", by: 5000 })
        const taking = yield* Effect.forkChild(Effect.flip(a.tryAcquire("a")), immediately)
        yield* Effect.andThen(Effect.replicateEffect(Effect.yieldNow, 20), TestClock.adjust("3 seconds"))
        assert.strictEqual((yield* Fiber.join(taking)).outcome, "unknown")
        assert.strictEqual(yield* a.release("a"), "NotHeld")
        yield* TestClock.adjust("5 seconds")
        handleOf(yield* b.tryAcquire("c"))
      }
    }))
})

describe("fields of a later release", () => {
  it.effect("every kind of write keeps the fields that a later release added", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const [a, b] = [yield* open(memory), yield* open(memory)]
      const handle = handleOf(yield* a.tryAcquire("a"))
      const later = [{ ownerId: "x", permits: 2 }]
      memory.set("n-/l-k", JSON.stringify({ ...recordIn(memory), later }))
      const writes: Readonly<Record<string, Effect.Effect<unknown, Error>>> = {
        renewal: a.renew("a", handle),
        replay: a.tryAcquire("a"),
        "giving up": b.release("b1"),
        restamp: Effect.andThen(Effect.sync(() => memory.ahead = -60_000), b.tryAcquire("b2")),
        drain: b.breakLock("a", false),
        close: a.release("a", handle, { closedFor: ttl }),
        takeover: Effect.andThen(TestClock.adjust(ttl), b.tryAcquire("b2")),
        break: a.breakLock("b2", true),
        grant: a.tryAcquire("a2"),
        release: a.release("a2"),
        "giving up on a free lock": b.release("b3")
      }
      for (const [kind, write] of Object.entries(writes)) {
        const before = recordIn(memory)
        yield* write
        assert.notDeepEqual(recordIn(memory), before, kind)
        assert.deepStrictEqual(recordIn(memory).later, later, kind)
      }
    }))
})

describe("a crashed holder and callers that try once", () => {
  const crashed = Effect.gen(function*() {
    const memory = new MemoryRecords()
    yield* (yield* open(memory)).tryAcquire("a")
    return memory
  })
  const isFreeIn = Effect.fnUntraced(
    function*(millis: number, memory: MemoryRecords, changes?: Partial<Records.Store>) {
      assert.strictEqual(yield* oneShot(memory, changes), "Held")
      yield* TestClock.adjust(millis - 1)
      assert.strictEqual(yield* oneShot(memory, changes), "Held")
      yield* TestClock.adjust(1)
      assert.strictEqual(yield* oneShot(memory, changes), "Acquired")
    }
  )

  it.effect("a caller takes over after the ttl, whatever others wrote meanwhile", () =>
    Effect.gen(function*() {
      const memory = yield* crashed
      const b = yield* open(memory)
      yield* Effect.andThen(TestClock.adjust(3000), b.release("b"))
      yield* Effect.andThen(TestClock.adjust(3000), b.breakLock("a", false))
      yield* isFreeIn(4000, memory)
    }))

  it.effect("a caller takes over one ttl after the first attempt if the store's clock was set back", () =>
    Effect.gen(function*() {
      const memory = yield* crashed
      memory.ahead = -3_600_000
      yield* isFreeIn(10_000, memory)
    }))

  it.effect("the record is stamped again only once if ages are always too low", () =>
    Effect.gen(function*() {
      const memory = yield* crashed
      const read: Records.Store["read"] = (...args) =>
        Effect.map(memory.store().read(...args), (found) => found && { ...found, age: found.age! - 60_000 })
      yield* oneShot(memory, { read })
      yield* TestClock.adjust(5000)
      yield* isFreeIn(65_000, memory, { read })
    }))

  it.effect("a caller does not take over if the age is unknown", () =>
    Effect.gen(function*() {
      const memory = yield* crashed
      yield* TestClock.adjust("1 hour")
      assert.strictEqual(yield* oneShot(memory, { tellsAge: false }), "Held")
      for (const age of [undefined, NaN, Infinity]) {
        const read = (name: string) => Effect.succeed({ ...memory.entries.get(name)!, age })
        assert.strictEqual(yield* oneShot(memory, { read }), "Held")
      }
    }))
})

describe("prune", () => {
  const prune = (memory: MemoryRecords, tellsAge = true) =>
    Records.prune(memory.store({ tellsAge }), { olderThan: "1 day" })

  for (const tellsAge of [true, false]) {
    it.effect(`prune removes only records unused for olderThan, and tokens still grow (tellsAge: ${tellsAge})`, () =>
      Effect.gen(function*() {
        const memory = new MemoryRecords()
        yield* TestClock.adjust("30 days")
        const hold = Effect.fnUntraced(function*(key: string, namespace?: string) {
          const process = yield* open(memory, key, {}, namespace)
          const handle = handleOf(yield* process.tryAcquire("a"))
          return { release: process.release("a", handle), renew: process.renew("a", handle) }
        })
        const [old, elsewhere] = [yield* hold("k"), yield* hold("k", "other")]
        const [long, live] = [yield* hold("long"), yield* hold("live")]
        yield* Effect.all([hold("crashed"), old.release, elsewhere.release])
        const { number } = recordIn(memory)
        memory.set("n-/l-data", "not a lock")
        yield* TestClock.adjust("25 hours")
        yield* Effect.all([long.release, live.renew, (yield* open(memory, "in-flight")).release("a")])
        const before = [...memory.entries.keys()]
        const removed = tellsAge ? ["n-/l-k", "n-/l-crashed"] : ["n-/l-k"]
        assert.strictEqual(yield* prune(memory, tellsAge), removed.length)
        assert.deepStrictEqual(before.filter((name) => !memory.entries.has(name)), removed)
        yield* hold("k")
        assert.isAbove(Number(recordIn(memory).number), Number(number))
      }))
  }

  it.effect("prune keeps a record whose number is ahead of the clock, or that is taken meanwhile", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const a = yield* open(memory)
      yield* a.release("a", handleOf(yield* a.tryAcquire("a")))
      memory.set("n-/l-ahead", JSON.stringify({ ...recordIn(memory), key: "ahead", number: String(1e15) }))
      yield* TestClock.adjust("2 days")
      memory.failNext("remove", { _tag: "Meanwhile", effect: a.tryAcquire("b") })
      assert.strictEqual(yield* prune(memory), 0)
      assert.strictEqual(recordIn(memory).ownerId, "b")
    }))
})

describe("a backend", () => {
  it.effect("the backend lists the held locks of all namespaces, also under hashed names", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const names = [{ namespace: "a", key: "k" }, { namespace: "N".repeat(100), key: "K".repeat(100) }]
      for (const { key, namespace } of names) yield* (yield* open(memory, key, {}, namespace)).tryAcquire("a")
      const here = yield* open(memory)
      yield* here.release("a", handleOf(yield* here.tryAcquire("a")))
      assert.deepStrictEqual(yield* Stream.runCollect(here.backend.listAllNamespaces!()), names)
    }))

  for (const before of ["nothing", "released", "held"]) {
    it.effect(`interrupting an acquisition at any point leaves no lock and no watch (the lock before: ${before})`, () =>
      Effect.gen(function*() {
        yield* TestClock.adjust(0)
        let [hadLock, hadWatch] = [false, false]
        for (const operations of sized({ whole: [3, 4, 5, 6, 8, 12], sample: [12] })) {
          for (let yields = 0; yields < 720 / operations; yields++) {
            const memory = new MemoryRecords()
            const a = yield* open(memory, "k", { isConditional: undefined })
            if (before === "released") yield* a.release("a", handleOf(yield* a.tryAcquire("a")))
            if (before === "held") yield* a.tryAcquire("a")
            const fiber = yield* Lock.guard(Effect.never, "k").pipe(
              Effect.provideService(LockBackend, a.backend),
              Effect.provideService(Scheduler.MaxOpsBeforeYield, operations),
              Effect.forkChild(immediately)
            )
            for (let step = 0; step < yields; step++) yield* Effect.yieldNow
            hadLock ||= recordIn(memory).state === "held"
            hadWatch ||= memory.watchers.size > 0
            yield* Fiber.interrupt(fiber)
            for (let step = 0; step < 1000 && memory.watchers.size > 0; step++) yield* Effect.yieldNow
            const leftovers = [recordIn(memory).ownerId ?? "", memory.watchers.size]
            assert.deepStrictEqual(
              leftovers,
              [before === "held" ? "a" : "", 0],
              `${operations} operations, ${yields} yields`
            )
          }
        }
        assert.deepStrictEqual([hadLock, hadWatch], [true, before === "held"])
      }))
  }
})
