/**
 * Parts on versioned records, beyond what the laws check: an older release, a busy record, conflicts, and the size
 * limit.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Option, Scheduler, Stream } from "effect"
import { LockBackend, Permits } from "effect-lock"
import * as Records from "effect-lock/layers/Records"
import { TestClock } from "effect/testing"
import * as Parts from "../../../src/backends/records/parts.ts"
import * as State from "../../../src/backends/records/state.ts"
import { recordsIn } from "../../../src/backends/records/textStore.ts"
import { reservedFor } from "../../../src/backends/support/fairness/reservationRule.ts"
import { type Part, reader } from "../../../src/internal/common/contract/parts.ts"
import { MemoryRecords } from "../../support/backends/memoryRecords.ts"
import { operationsWith } from "../../support/backends/operations.ts"
import { knowingNoParts, stranger } from "../../support/backends/versionWithoutParts.ts"
import { immediately } from "../../support/immediately.ts"
import { acceptOddSpellings } from "../../support/servers/variables.ts"
import { sized } from "../../support/size.ts"
import { DistantStore } from "./distantStore.ts"

const ttl = Duration.seconds(10)
const budget = Duration.seconds(3)
const operations = operationsWith({ ttl, budget })
const oneOfTwo = { permits: 1, limit: 2 }

/** One process that asks for this part, or for all of the lock. */
const open = (store: Records.Store, part?: Part, key = "k", namespace?: string) =>
  Effect.map(Records.make(store, { namespace }), (backend) => operations(backend, { key, part }))

/** The answer to a process that starts, tries once and ends. */
const oneShot = (store: Records.Store, part?: Part) =>
  Effect.flatMap(open(store, part), (it) => it.attemptOutcome("one-shot"))

const name = "n-/l-k"
const recordIn = (memory: MemoryRecords) => JSON.parse(memory.entries.get(name)?.text ?? "{}")
const all = <A, E>(effects: ReadonlyArray<Effect.Effect<A, E>>) => Effect.all(effects, { concurrency: "unbounded" })
const start = <A, E>(effect: Effect.Effect<A, E>) => Effect.forkChild(effect, immediately)

/** Lets started fibers send their requests, and then time pass. */
const pass = (duration: Duration.Input) =>
  Effect.andThen(Effect.replicateEffect(Effect.yieldNow, 20), TestClock.adjust(duration))

/** Lets time pass until the effect has ended. */
const inTime = <A, E, R>(effect: Effect.Effect<A, E, R>) =>
  Effect.gen(function*() {
    const fiber = yield* Effect.forkChild(effect, immediately)
    while (fiber.pollUnsafe() === undefined) yield* pass(50)
    return yield* Fiber.join(fiber)
  })

/** The store with ages that are off by so many milliseconds. */
const offBy = (memory: MemoryRecords, millis: number): Records.Store =>
  memory.store({
    read: (...args) => Effect.map(memory.store().read(...args), (it) => it && { ...it, age: it.age! + millis })
  })

/** A store on which another process wins the race against each of the next `times` writes. */
const outrun = (memory: MemoryRecords, times: number, took = 0): Records.Store =>
  memory.store({
    write: (...args) =>
      Effect.gen(function*() {
        if (took > 0) yield* TestClock.adjust(took)
        const { at, text } = memory.entries.get(name)!
        if (times-- > 0) memory.set(name, text, at)
        return yield* memory.store().write(...args)
      })
  })

describe("requests for parts", () => {
  it.effect("an operation takes one request while no other process uses the lock, and two otherwise", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const [a, b] = [yield* open(memory.store(), oneOfTwo), yield* open(memory.store(), oneOfTwo)]
      const { handle: first } = yield* a.acquire("a1")
      yield* Effect.all([a.renew("a1", first), a.release("a1", first)])
      const { handle: second } = yield* a.acquire("a2")
      assert.deepStrictEqual(memory.operations(), ["read", "write", "write", "write", "write"])
      const { handle: third } = yield* b.acquire("b1")
      yield* a.renew("a2", second)
      assert.deepStrictEqual(memory.operations(), ["read", "write", "write", "read", "write"])
      yield* Effect.all([b.renew("b1", third), a.renew("a2", second), b.attemptOutcome("b2")])
      assert.deepStrictEqual(memory.operations(), ["read", "write", "read", "write", "read"])
    }))

  it.effect("the callers of one process share their requests", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const a = yield* open(memory.store(), { permits: 1, limit: 20 })
      const ids = Array.from({ length: 30 }, (_, index) => `a${index}`)
      const replies = yield* all(ids.map((id) => a.tryAcquire(id)))
      const handles = replies.flatMap((reply) => reply._tag === "Acquired" ? reply.handle : [])
      assert.strictEqual(new Set(handles).size, 20)
      const released = yield* all(handles.map((handle, index) => a.release(ids[index]!, handle)))
      assert.deepStrictEqual([new Set(released), recordIn(memory).state], [new Set(["Released"]), "free"])
      assert.isAtMost(memory.operations().length, 4)
    }))

  it.effect("a store that ignores conditions grants no part", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const write = (name: string, text: string) => Effect.sync(() => memory.set(name, text))
      const a = yield* open(memory.store({ write, isConditional: undefined }), reader)
      for (const { reason } of yield* all(["a1", "a2"].map((id) => Effect.flip(a.attemptOutcome(id))))) {
        assert.strictEqual(reason._tag, "Misconfigured")
      }
    }))

  it.effect("the store refuses a write that arrives after its caller has given up", () =>
    Effect.gen(function*() {
      for (const before of ["nothing", "shared", "whole and over"]) {
        const memory = new MemoryRecords()
        const a = yield* open(memory.store(), reader)
        if (before !== "nothing") yield* oneShot(memory.store(), before === "shared" ? reader : undefined)
        if (before === "whole and over") yield* TestClock.adjust(ttl)
        memory.failNext("write", { _tag: "Late", by: 5000 })
        const taking = yield* start(Effect.flip(a.attemptOutcome("a")))
        yield* pass(budget)
        assert.strictEqual((yield* Fiber.join(taking)).outcome, "unknown")
        assert.strictEqual(yield* a.release("a"), "NotHeld")
        yield* pass(5000)
        assert.notInclude(yield* a.holders, "a", before)
      }
    }))
})

describe("operations that share a write", () => {
  it.effect("a renewal does not wait beyond its budget for another caller's request that hangs", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const a = yield* open(memory.store(), reader)
      const { handle } = yield* a.acquire("a1")
      memory.failNext("write", { _tag: "Late", by: 3_600_000 })
      yield* start(a.attemptOutcome("a2", { budget: Duration.hours(1) }))
      const renewing = yield* start(a.renew("a1", handle))
      yield* pass(budget)
      assert.strictEqual((yield* Fiber.join(renewing))._tag, "Renewed")
    }))

  it.effect("a caller is not answered from a read that was sent before its call", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const slow = memory.store({
        read: (...args) => Effect.tap(memory.store().read(...args), () => Effect.sleep(100))
      })
      const [a, b] = [yield* open(slow, reader), yield* open(memory.store())]
      const { handle } = yield* b.acquire("b")
      const early = yield* start(a.attemptOutcome("a1"))
      yield* pass(50)
      yield* b.release("b", handle)
      const late = yield* start(a.attemptOutcome("a2"))
      yield* Effect.andThen(pass(100), pass(100))
      assert.deepStrictEqual([yield* Fiber.join(early), yield* Fiber.join(late)], ["Held", "Acquired"])
    }))

  it.effect("a caller is not refused while an unanswered write may still give it a part", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const a = yield* open(memory.store(), oneOfTwo)
      const { handle } = yield* (yield* open(memory.store(), oneOfTwo)).acquire("a1", {
        part: { permits: 2, limit: 2 }
      })
      memory.failNext("write", { _tag: "Late", by: 5000 })
      const [releasing, taking] = [
        yield* start(a.release("a1", handle)),
        yield* start(Effect.flip(a.attemptOutcome("a2")))
      ]
      yield* pass(100)
      yield* Fiber.interrupt(releasing)
      assert.strictEqual((yield* Fiber.join(taking)).outcome, "unknown")
      yield* pass(5000)
      assert.deepStrictEqual(yield* a.holders, ["a2"])
    }))

  it.effect("interrupting a caller at any point leaves no part held and no other caller stuck", () =>
    Effect.gen(function*() {
      yield* TestClock.adjust(0)
      let hadPart = false
      for (const operations of sized({ whole: [3, 4, 5, 6, 8, 12], sample: [24] })) {
        for (let yields = 0; yields < 720 / operations; yields++) {
          const memory = new MemoryRecords()
          const { backend: service } = yield* open(memory.store())
          const run = (body: Effect.Effect<void>) =>
            Permits.make("k", 2).withPermitsIfAvailable(1)(body).pipe(
              Effect.provideService(LockBackend, service),
              Effect.provideService(Scheduler.MaxOpsBeforeYield, operations),
              start
            )
          const [first, second] = [yield* run(Effect.never), yield* run(Effect.void)]
          for (let step = 0; step < yields; step++) yield* Effect.yieldNow
          hadPart ||= recordIn(memory).state === "held"
          yield* Fiber.interrupt(first)
          const finalState = [(yield* Fiber.join(second))._tag, recordIn(memory).state]
          assert.deepStrictEqual(finalState, ["Some", "free"], `${operations} operations, ${yields} yields`)
        }
      }
      assert.isTrue(hadPart)
    }))
})

describe("write conflicts with other processes", () => {
  const shared = Effect.gen(function*() {
    const memory = new MemoryRecords()
    return { memory, handle: (yield* (yield* open(memory.store(), reader)).acquire("a")).handle }
  })

  it.effect("a caller whose part fits gets it however many races it loses, or Throttled when its time is over", () =>
    Effect.gen(function*() {
      for (const part of [reader, { permits: 1, limit: 5 }]) {
        for (const willWait of [false, true]) {
          const memory = new MemoryRecords()
          yield* oneShot(memory.store(), part)
          for (const took of [0, 700]) {
            const b = yield* open(outrun(memory, Infinity, took), part)
            const { reason } = yield* Effect.flip(inTime(b.attemptOutcome("b", { willWait })))
            assert.strictEqual(reason._tag, "Throttled")
          }
          const c = yield* open(outrun(memory, 30), part)
          assert.strictEqual(
            yield* inTime(c.attemptOutcome("c", { willWait, budget: Duration.minutes(2) })),
            "Acquired"
          )
        }
      }
    }))

  for (const [callers, distance] of [[12, 10], [30, 20]] as const) {
    it(`${callers} processes that try at once for 50 permits all get one, with few requests`, () => {
      for (const seed of [1, 2, 3]) {
        const store = new DistantStore(seed)
        const call = Permits.make("k", 50).withPermitsIfAvailable(1)(Effect.sleep("2 seconds"))
        const processes = Array.from({ length: callers }, () => store.start(call, distance))
        store.run()
        assert.strictEqual(processes.filter(({ result }) => Option.isSome(result())).length, callers)
        // Without pauses, each round has one winner, and everybody else writes and reads in vain.
        const requests = processes.reduce((sum, { traffic }) => sum + traffic.reads + traffic.writes, 0)
        assert.isBelow(requests / callers, 25)
      }
    })
  }

  it.effect("an attempt that may have taken a part fails with an unknown outcome instead of returning Held", () =>
    Effect.gen(function*() {
      const { memory } = yield* shared
      const again = yield* open(outrun(memory, Infinity), reader)
      const { outcome, reason } = yield* Effect.flip(inTime(again.attemptOutcome("a")))
      assert.deepStrictEqual([reason._tag, outcome], ["Throttled", "unknown"])
    }))

  it.effect("a renewal and a release get more rounds, and a renewal then fails instead of returning Lost", () =>
    Effect.gen(function*() {
      const { handle, memory } = yield* shared
      assert.strictEqual((yield* (yield* open(outrun(memory, 20), reader)).renew("a", handle))._tag, "Renewed")
      const never = yield* open(outrun(memory, Infinity), reader)
      assert.isTrue((yield* Effect.flip(never.renew("a", handle))).isRetryable)
      assert.strictEqual(yield* (yield* open(outrun(memory, 20), reader)).release("a", handle), "Released")
    }))

  it.effect("a store that refuses every write causes Throttled, not Held", () =>
    Effect.gen(function*() {
      const { memory } = yield* shared
      const { reason } = yield* Effect.flip(oneShot(memory.store({ write: () => Effect.undefined }), reader))
      assert.strictEqual(reason._tag, "Throttled")
    }))
})

describe("a record that is written constantly", () => {
  const stores: Readonly<Record<string, (memory: MemoryRecords) => Records.Store>> = {
    "exact ages": (memory) => memory.store(),
    "ages that are two seconds too low": (memory) => offBy(memory, -2000),
    "no ages": (memory) => memory.store({ tellsAge: false })
  }
  for (const [what, storeOf] of Object.entries(stores)) {
    it.effect(`a crashed holder's part expires after its ttl, although no process lives that long (${what})`, () =>
      Effect.gen(function*() {
        const store = storeOf(new MemoryRecords())
        yield* oneShot(store, oneOfTwo)
        for (let second = 0; second < 10; second++) {
          const short = yield* open(store, oneOfTwo)
          const { handle } = yield* short.acquire(`b${second}`)
          yield* TestClock.adjust(999)
          assert.strictEqual(yield* short.attemptOutcome("third"), "Held")
          yield* TestClock.adjust(1)
          yield* short.release(`b${second}`, handle)
        }
        assert.strictEqual(yield* oneShot(store), "Acquired")
      }))
  }

  it.effect("the observation of a part starts when a slow read is answered, not when it is sent", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const [a, b] = [yield* open(memory.store(), reader), yield* open(memory.store())]
      memory.failNext("read", { _tag: "Meanwhile", effect: Effect.all([pass(800), a.acquire("a"), pass(100)]) })
      assert.strictEqual(yield* b.attemptOutcome("b"), "Held")
      yield* TestClock.adjust(9899)
      assert.strictEqual(yield* b.attemptOutcome("b"), "Held")
    }))

  it.effect("small errors in the ages do not add up over many writes", () =>
    Effect.gen(function*() {
      const store = offBy(new MemoryRecords(), 5)
      yield* (yield* open(store, reader)).acquire("a", { ttl: Duration.millis(100) })
      for (let write = 0; write < 25; write++) yield* (yield* open(store, reader)).release(`b${write}`)
      assert.strictEqual(yield* oneShot(store), "Held")
    }))
})

describe("the older release that has no parts", () => {
  const shared = Effect.gen(function*() {
    const memory = new MemoryRecords()
    const [a, old] = [yield* open(memory.store(), oneOfTwo), yield* open(knowingNoParts(memory.store()))]
    return { memory, a, old, handle: (yield* a.acquire("a")).handle }
  })

  it.effect("the older release is refused until the longest part expires, and keeps parts out while it holds", () =>
    Effect.gen(function*() {
      const { a, old } = yield* shared
      yield* TestClock.adjust(1000)
      yield* a.acquire("short", { ttl: Duration.seconds(1) })
      yield* TestClock.adjust(8999)
      assert.strictEqual(yield* old.attemptOutcome("old"), "Held")
      yield* TestClock.adjust(1)
      yield* old.acquire("old")
      assert.deepStrictEqual([yield* a.attemptOutcome("a2"), yield* a.holders], ["Held", ["old"]])
    }))

  it.effect("the older release does not change a part's age when it records dead owner ids", () =>
    Effect.gen(function*() {
      const { a, memory, old } = yield* shared
      yield* a.acquire("long", { ttl: Duration.hours(1) })
      for (const id of ["x", "y", "z"]) yield* Effect.andThen(TestClock.adjust(3000), old.release(id))
      yield* TestClock.adjust(999)
      assert.strictEqual(yield* oneShot(memory.store(), oneOfTwo), "Held")
      yield* TestClock.adjust(1)
      assert.strictEqual(yield* oneShot(memory.store(), oneOfTwo), "Acquired")
    }))

  it.effect("a drain by the older release applies to every part, and later writes keep it", () =>
    Effect.gen(function*() {
      const { a, handle, old } = yield* shared
      assert.strictEqual(yield* old.breakLock(stranger, false), "Draining")
      yield* a.release("a2", (yield* a.acquire("a2")).handle)
      assert.deepStrictEqual([(yield* a.renew("a", handle))._tag, yield* old.attemptOutcome("old")], ["Lost", "Held"])
    }))

  for (const then of ["nothing", "takes the lock", "takes and releases the lock"]) {
    it.effect(`parts stay invalid after the older release breaks a shared lock and then ${then === "nothing" ? "does nothing" : then}`, () =>
      Effect.gen(function*() {
        const { a, handle, memory, old } = yield* shared
        assert.strictEqual(yield* old.breakLock(stranger, true), "Broken")
        const own = then === "nothing" ? undefined : (yield* old.acquire("old")).handle
        if (then === "takes and releases the lock") yield* old.release("old", own)
        assert.lengthOf(recordIn(memory).parts, 1)
        assert.strictEqual((yield* a.renew("a", handle))._tag, "Lost")
        assert.strictEqual(yield* a.release("a", handle), "NotHeld")
        assert.deepStrictEqual(yield* a.holders, then === "takes the lock" ? ["old"] : [])
        if (then === "takes the lock") yield* old.release("old", own)
        yield* a.acquire("a2")
        assert.deepStrictEqual([(yield* a.renew("a", handle))._tag, yield* a.holders], ["Lost", ["a2"]])
      }))
  }
})

describe("the reservation of a waiting writer", () => {
  const waiting = (store: Records.Store) =>
    Effect.gen(function*() {
      const [a, writer] = [yield* open(store, reader), yield* open(store)]
      const { handle } = yield* a.acquire("a", { ttl: Duration.hours(1) })
      const wait = writer.attemptOutcome("writer", { willWait: true })
      yield* wait
      return { wait, leave: a.release("a", handle) }
    })

  it.effect("the reservation has no gap between slow attempts, and outlasts the last reader", () =>
    Effect.gen(function*() {
      const store = new MemoryRecords().store()
      const { leave, wait } = yield* waiting(store)
      for (const pause of [1999, 2999, 2001, 2999]) {
        yield* TestClock.adjust(pause)
        assert.strictEqual(yield* oneShot(store, reader), "Held")
        yield* wait
      }
      yield* leave
      assert.deepStrictEqual([yield* oneShot(store, reader), yield* wait], ["Held", "Acquired"])
    }))

  for (const [tellsAge, millis] of [[true, reservedFor], [false, 60_001]] as const) {
    it.effect(`a crashed writer's reservation expires, also for readers that try once (tellsAge: ${tellsAge})`, () =>
      Effect.gen(function*() {
        const store = new MemoryRecords().store({ tellsAge })
        yield* (yield* waiting(store)).leave
        yield* TestClock.adjust(millis - 1)
        assert.strictEqual(yield* oneShot(store, reader), "Held")
        yield* TestClock.adjust(1)
        assert.strictEqual(yield* oneShot(store, reader), "Acquired")
      }))
  }
})

describe("one record", () => {
  it.effect("a record takes 100 holders and stays below 64,000 bytes, whatever their metadata", () =>
    Effect.gen(function*() {
      const memory = Object.assign(new MemoryRecords(), { tellsTime: true })
      yield* TestClock.adjust("20000 days")
      const [key, id] = ["\"".repeat(512), (index: number) => String(index).padStart(32, "0")]
      yield* acceptOddSpellings
      const a = yield* open(memory.store(), { permits: 1000, limit: 1_000_000 }, key, key)
      yield* all(Array.from({ length: 32 }, (_, index) => a.release(id(1000 + index))))
      const more = (index: number) => ({ metadata: { a: "€".repeat(index < 4 ? 1362 : 80) }, ttl: Duration.days(10) })
      const part = (index: number) => ({ permits: 1000, limit: 999_999 - index })
      const [first] = yield* all(
        Array.from(
          { length: Parts.maxHolders },
          (_, index) => a.acquire(id(index), { ...more(index), part: part(index) })
        )
      )
      yield* TestClock.adjust("9 days")
      // A write by another process adds a time to every part.
      yield* (yield* open(memory.store(), reader, key, key)).release(id(2000))
      const refusal = yield* a.tryAcquire(id(100), { willWait: true })
      assert(refusal._tag === "Held")
      assert.include(refusal.holders[0]!.metadata["full"], "at most 100 holders")
      assert.isBelow(Buffer.byteLength([...memory.entries.values()][0]!.text), 64_000)
      const holders = yield* a.backend.inspect({ key, budget })
      assert.deepStrictEqual(
        [holders[0]!.metadata, Object.keys(holders[99]!.metadata)],
        [more(0).metadata, ["omitted"]]
      )
      yield* a.release(id(0), first!.handle)
      yield* a.acquire(id(100))
    }))

  it.effect("list shows the sum of the live parts, and omits a record that has only a reservation", () =>
    Effect.gen(function*() {
      const store = new MemoryRecords().store()
      const [a, b] = [yield* open(store, { permits: 2, limit: 5 }), yield* open(store)]
      const listed = Stream.runCollect(Stream.flatMap(b.backend.list!(""), ({ holders }) => Stream.fromArray(holders)))
      const { handle } = yield* a.acquire("long")
      yield* a.acquire("short", { ttl: Duration.seconds(1) })
      yield* TestClock.adjust(1000)
      const listedHolders = (yield* listed).map((
        { fencingToken, metadata, ownerId }
      ) => [ownerId, metadata, fencingToken])
      assert.deepStrictEqual(listedHolders, [["%shared", { permits: "2 of 5" }, Option.none()]])
      yield* Effect.andThen(b.attemptOutcome("writer", { willWait: true }), a.release("long", handle))
      assert.deepStrictEqual([yield* listed, yield* b.holders], [[], []])
    }))

  it.effect("writes keep the fields that a later release added, also those of a part", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const a = yield* open(memory.store(), reader)
      const { handle } = yield* a.acquire("a")
      const record = recordIn(memory)
      memory.set(name, JSON.stringify({ ...record, later: 1, parts: [{ ...record.parts[0], later: 2 }] }))
      yield* Effect.all([a.renew("a", handle), a.acquire("b"), a.breakLock("a", false)])
      assert.deepStrictEqual([recordIn(memory).later, recordIn(memory).parts.at(-1).later], [1, 2])
    }))

  it.effect("a record with damaged parts fails every operation with Protocol, and is not changed", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const [a, b] = [yield* open(memory.store(), reader), yield* open(memory.store())]
      const { handle } = yield* a.acquire("a")
      const { version } = memory.set(name, JSON.stringify({ ...recordIn(memory), parts: [{ ownerId: "a" }] }))
      const verbs = [
        a.renew("a", handle),
        a.attemptOutcome("a2"),
        b.attemptOutcome("b"),
        a.release("a"),
        a.breakLock("a", true),
        a.holders
      ]
      for (const verb of verbs) {
        assert.strictEqual(
          (yield* Effect.flip<unknown, Effect.Error<typeof verb>, never>(verb)).reason._tag,
          "Protocol"
        )
      }
      assert.strictEqual(memory.entries.get(name)!.version, version)
    }))

  it.effect("a holder's renewal wakes no waiter", () =>
    Effect.gen(function*() {
      const store = new MemoryRecords().store()
      const part = { permits: 2, limit: 2 }
      const [a, b] = [yield* open(store, oneOfTwo), yield* open(store, part)]
      const { handle } = yield* a.acquire("a")
      yield* b.attemptOutcome("b", { willWait: true })
      const waiting = yield* start(b.backend.awaitTurn!({ key: "k", ownerId: "b", part }))
      yield* Effect.andThen(a.renew("a", handle), pass(1))
      assert.isUndefined(waiting.pollUnsafe())
      yield* Effect.andThen(a.release("a", handle), Fiber.join(waiting))
    }))
})

it.effect("a backend remembers a bounded number of shared records, and only the marks that they list", () =>
  Effect.gen(function*() {
    const locks = yield* State.make(recordsIn(new MemoryRecords().store()), "")
    const request = { key: "k", ownerId: "a", ttl, budget, metadata: {}, willWait: false }
    for (let replay = 0; replay < 5; replay++) yield* Parts.tryAcquire(locks, request, reader)
    const { observations, operations } = State.queueOf(locks, name)
    assert.deepStrictEqual([observations.known.size, operations.size, locks.observations.known.size], [1, 0, 0])
    for (let each = 0; each < State.maxRemembered; each++) State.queueOf(locks, `k${each}`)
    assert.strictEqual(locks.queues.size, State.maxRemembered)
  }))
