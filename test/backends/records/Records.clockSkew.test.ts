/**
 * Stores whose reads are answered by another clock than the one that stamps their writes.
 */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Fiber, Option, type Scope, Stream } from "effect"
import { type LockBackend, Throttled, Unauthorized } from "effect-lock"
import * as Records from "effect-lock/layers/Records"
import { TestClock } from "effect/testing"
import { type Part, reader } from "../../../src/internal/common/contract/parts.ts"
import { MemoryRecords } from "../../support/backends/memoryRecords.ts"
import { operationsWith } from "../../support/backends/operations.ts"
import { sized } from "../../support/size.ts"

const key = "k"
const ttl = 10_000
const budget = Duration.seconds(3)
const operations = operationsWith({ ttl, budget })
const oneOfTwo = { permits: 1, limit: 2 }

/** What a store reports besides the age: nothing, `writtenAt`, or both in whole seconds as HTTP dates do. */
type Kind = "ages" | "times" | "dates"

/** The store, through a proxy whose clock is ahead by `offset`. */
const through = (memory: MemoryRecords, kind: Kind, offset: number | (() => number)): Records.Store => {
  const real = memory.store()
  const second = (at: number) => Math.floor(at / 1000) * 1000
  const shifted = <A extends Records.StoredText>(name: string, found: A): A => {
    const { at } = memory.entries.get(name)!
    const now = at + found.age! + (typeof offset === "number" ? offset : offset())
    return kind === "dates"
      ? { ...found, age: second(now) - second(at) - 2000, writtenAt: second(at) }
      : { ...found, age: now - at, writtenAt: kind === "times" ? at : undefined }
  }
  return {
    ...real,
    clockResolution: kind === "dates" ? 2000 : 0,
    read: (name, timeout) => Effect.map(real.read(name, timeout), (found) => found && shifted(name, found)),
    list: (prefix) => Stream.map(real.list!(prefix), (found) => shifted(found.name, found))
  }
}

let owners = 0

/** A new process that asks for this part, or for all of the lock. */
const open = (store: Records.Store, part?: Part) =>
  Effect.map(Records.make(store), (service) => {
    const locks = operations(service, { key, part })
    const ownerId = `owner${owners++}`
    let handle: string | undefined
    const tryAcquire = (willWait: boolean) =>
      Effect.map(locks.tryAcquire(ownerId, { willWait }), (reply) => {
        if (reply._tag === "Acquired") handle = reply.handle
        return reply._tag
      })
    return {
      service,
      ownerId,
      try: tryAcquire(false),
      wait: tryAcquire(true),
      renew: Effect.suspend(() => Effect.map(locks.renew(ownerId, handle!), ({ _tag }) => _tag)),
      /** Without a grant, it gives up an unanswered attempt, which writes the record. */
      release: (closedFor?: Duration.Duration) => locks.release(ownerId, handle, { closedFor }),
      break: (holder: string) => locks.breakLock(holder, false),
      shown: Effect.all([locks.inspect(), Stream.runCollect(service.list!(""))]).pipe(
        Effect.map((all) => all.map(({ length }) => length))
      )
    }
  })

const holder = (store: Records.Store, part?: Part) =>
  Effect.tap(open(store, part), (it) => Effect.map(it.try, (answer) => assert.strictEqual(answer, "Acquired")))

const oneShot = (store: Records.Store, part?: Part) => Effect.flatMap(open(store, part), (it) => it.try)

/** New processes ask for all of the lock, every `step`, until one gets it. The milliseconds until then. */
const freeAfter = Effect.fnUntraced(
  function*(store: Records.Store, step: number, meanwhile: Effect.Effect<unknown, Error, Scope.Scope>) {
    let passed = 0
    while (passed < 6 * ttl && (yield* oneShot(store)) === "Held") {
      yield* Effect.andThen(TestClock.adjust(step), meanwhile)
      passed += step
    }
    return passed
  }
)

const offsets = sized({ whole: [30_000, 9000, 3500, 0, -3500, -30_000], sample: [30_000, 3500, -3500] })

for (const kind of ["ages", "times", "dates"] as const) {
  // HTTP dates lose up to 3 seconds.
  const rounding = kind === "dates" ? 3000 : 0

  describe(`lease ages on a store that reports ${kind}, at each clock offset`, () => {
    for (const [what, part] of [["a lock", undefined], ["a permit", oneOfTwo]] as const) {
      it.effect(`${what} lasts its whole ttl and then expires, while new processes keep writing its record`, () =>
        Effect.gen(function*() {
          // Without `writtenAt`, an age below zero can't be passed on.
          for (const offset of offsets.filter((offset) => kind !== "ages" || offset >= 0)) {
            const store = through(new MemoryRecords(), kind, offset)
            yield* holder(store, part)
            const write = Effect.flatMap(open(store, part), (it) => Effect.andThen(it.try, it.release()))
            const passed = yield* freeAfter(store, 700, write)
            assert.isAtLeast(passed, ttl, `${offset}`)
            // A record whose age is far below zero is stamped again, once.
            assert.isAtMost(passed, ttl + Math.max(-offset, 0) + rounding + 1400, `${offset}`)
          }
        }))

      it.effect(`inspect and list show the holder of ${what} until its ttl, also when it is draining`, () =>
        Effect.gen(function*() {
          for (const offset of offsets) {
            const store = through(new MemoryRecords(), kind, offset)
            const { ownerId } = yield* holder(store, part)
            const shown = Effect.flatMap(open(store), (it) => it.shown)
            yield* TestClock.adjust(7000)
            assert.deepStrictEqual(yield* shown, [1, 1], `${offset}`)
            assert.strictEqual(yield* (yield* open(store)).break(ownerId), "Draining")
            yield* TestClock.adjust(2999)
            assert.strictEqual(yield* oneShot(store), "Held", `${offset}`)
            yield* TestClock.adjust(offset < 0 ? ttl - offset + rounding : 1 + 2 * rounding)
            assert.deepStrictEqual([yield* shown, yield* oneShot(store)], [[0, 0], "Acquired"], `${offset}`)
          }
        }))
    }

    it.effect("a cooldown lasts its whole length", () =>
      Effect.gen(function*() {
        for (const offset of offsets) {
          const store = through(new MemoryRecords(), kind, offset)
          yield* (yield* holder(store)).release(Duration.seconds(20))
          const passed = yield* freeAfter(store, 1000, Effect.void)
          assert.isAtLeast(passed, 20_000, `${offset}`)
          assert.isAtMost(passed, 21_000 + Math.max(-offset, 0) + rounding, `${offset}`)
        }
      }))

    it.effect("a waiting writer keeps its reservation", () =>
      Effect.gen(function*() {
        const store = through(new MemoryRecords(), kind, 30_000)
        const first = yield* holder(store, reader)
        yield* (yield* open(store)).wait
        yield* Effect.andThen(first.release(), TestClock.adjust(4999))
        assert.strictEqual(yield* oneShot(store, reader), "Held")
        yield* TestClock.adjust(1 + rounding)
        assert.strictEqual(yield* oneShot(store, reader), "Acquired")
      }))
  })
}

describe("the age check (a write to the record `clock`)", () => {
  it.effect("with writtenAt, a lease is not taken over early if each read is answered by another clock", () =>
    Effect.gen(function*() {
      let reads = 0
      const store = through(new MemoryRecords(), "times", () => reads++ % 4 === 1 ? 30_000 : 0)
      yield* holder(store)
      for (let attempt = 0; attempt < 8; attempt++) assert.strictEqual(yield* oneShot(store), "Held")
    }))

  it.effect("with writtenAt, inspect and list show the holder if each read is answered by another clock", () =>
    Effect.gen(function*() {
      let reads = 0
      const memory = new MemoryRecords()
      yield* holder(memory.store())
      const { shown } = yield* open(through(memory, "times", () => reads++ % 2 === 0 ? 30_000 : 0))
      for (let round = 0; round < 8; round++) assert.deepStrictEqual(yield* shown, [1, 1])
    }))

  /** That many expired leases, and a store that counts the writes to `clock`. */
  const manyExpired = Effect.fnUntraced(function*(count: number, isThrottled: (now: number) => boolean = () => false) {
    const real = through(new MemoryRecords(), "times", 0)
    const acquirers = Array.from(
      { length: count },
      (_, index) => (service: LockBackend["Service"], ownerId: string) =>
        service.tryAcquire({
          key: `k${index}`,
          ownerId,
          ttl: Duration.millis(ttl),
          budget,
          metadata: {},
          willWait: false
        })
    )
    const dead = yield* Records.make(real)
    yield* Effect.andThen(Effect.forEach(acquirers, (tryAcquire) => tryAcquire(dead, "dead")), TestClock.adjust(ttl))
    const clock = { writes: 0 }
    const write: Records.Store["write"] = (name, ...rest) =>
      Effect.flatMap(Clock.currentTimeMillis, (now) => {
        if (name !== "n-/clock") return real.write(name, ...rest)
        clock.writes++
        return isThrottled(now)
          ? new Throttled({ detail: "429", retryAfter: Option.none() })
          : real.write(name, ...rest)
      })
    return { acquirers, clock, store: { ...real, write } }
  })

  it.effect("the callers of one process share an age check, and so do the locks of a list", () =>
    Effect.gen(function*() {
      const { acquirers, clock, store } = yield* manyExpired(40)
      assert.isEmpty(yield* Stream.runCollect((yield* Records.make(store)).list!("")))
      assert.strictEqual(clock.writes, 1)
      const service = yield* Records.make(store)
      const replies = yield* Effect.forEach(acquirers, (tryAcquire) => tryAcquire(service, "next"), {
        concurrency: "unbounded"
      })
      assert.deepStrictEqual([...new Set(replies.map(({ _tag }) => _tag))], ["Acquired"])
      assert.isAtMost(clock.writes, 3)
    }))

  it.effect("many processes take over in one attempt each, although the store allows one write a second", () =>
    Effect.gen(function*() {
      let writtenAt = -Infinity
      const { acquirers, store } = yield* manyExpired(20, (now) => now - writtenAt < 1000 || (writtenAt = now) < 0)
      const attempts = acquirers.map((tryAcquire, index) =>
        Effect.delay(Effect.flatMap(Records.make(store), (service) => tryAcquire(service, "next")), 70 * index)
      )
      const all = yield* Effect.forkChild(Effect.all(attempts, { concurrency: "unbounded" }))
      yield* TestClock.adjust("5 seconds")
      assert.deepStrictEqual([...new Set((yield* Fiber.join(all)).map(({ _tag }) => _tag))], ["Acquired"])
    }))

  it.effect("an age check does not write the lock's record, and a waiter does not repeat it", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const store = through(memory, "dates", 30_000)
      const [first, waiter] = [yield* holder(store), yield* open(store)]
      const before = memory.entries.get("n-/l-k")
      yield* waiter.wait
      assert.deepStrictEqual(
        [memory.entries.get("n-/l-k"), [...memory.entries.keys()]],
        [before, ["n-/l-k", "n-/clock"]]
      )
      yield* Effect.andThen(TestClock.adjust(3000), first.renew)
      memory.operations()
      yield* Effect.andThen(TestClock.adjust(3000), waiter.wait)
      assert.deepStrictEqual(memory.operations(), ["read"])
    }))

  it.effect("an old age check does not delay a takeover for long after the clocks are corrected", () =>
    Effect.gen(function*() {
      let offset = 3_600_000
      const store = through(new MemoryRecords(), "times", () => offset)
      const [first, next] = [yield* holder(store), yield* open(store)]
      assert.strictEqual(yield* next.try, "Held")
      offset = 0
      yield* Effect.andThen(first.renew, TestClock.adjust("1 minute"))
      assert.strictEqual(yield* next.try, "Acquired")
    }))

  it.effect("a renewal and a release need no age check, nor does joining live parts if the store has writtenAt", () =>
    Effect.gen(function*() {
      for (const [kind, offset] of [["times", 0], ["ages", 30_000]] as const) {
        const memory = new MemoryRecords()
        const store = through(memory, kind, offset)
        const first = yield* holder(store, reader)
        yield* TestClock.adjust(3000)
        yield* holder(store, reader)
        assert.strictEqual(memory.entries.delete("n-/clock"), kind === "ages")
        yield* TestClock.adjust(3000)
        assert.deepStrictEqual([yield* first.renew, yield* first.release()], ["Renewed", "Released"])
        assert.isFalse(memory.entries.has("n-/clock"))
      }
    }))

  it.effect("a caller does not repeat the age check when it retries a failed write", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      yield* Effect.andThen(holder(memory.store()), TestClock.adjust(ttl))
      const next = yield* open(memory.store())
      memory.failNext("write", { _tag: "Reset", applied: false })
      yield* Effect.flip(next.try)
      memory.operations()
      assert.deepStrictEqual([yield* next.try, memory.operations()], ["Acquired", ["read", "write"]])
    }))

  it.effect("a failed age check grants nothing, and a read-only process can still list", () =>
    Effect.gen(function*() {
      for (const part of [undefined, oneOfTwo]) {
        const memory = new MemoryRecords()
        yield* Effect.andThen(holder(memory.store(), part), TestClock.adjust(ttl))
        const write = () => Effect.fail(new Unauthorized({ detail: "read only" }))
        const guest = yield* open(memory.store({ write }), part)
        const { outcome, reason } = yield* Effect.flip(guest.try)
        assert.deepStrictEqual([reason._tag, outcome, yield* guest.shown], ["Unauthorized", "none", [0, 0]])
        assert.strictEqual(reason.detail, "read only; also on the record \"n-/clock\"")
      }
    }))

  it.effect("an age check does not accept a record `clock` that was written before the check began", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const store = through(memory, "times", 30_000)
      memory.ahead = 60_000
      yield* Effect.andThen(holder(store), oneShot(store))
      memory.ahead = 0
      memory.entries.delete("n-/l-k")
      yield* holder(store)
      const write: Records.Store["write"] = (name, ...rest) =>
        name === "n-/clock" ? Effect.undefined : store.write(name, ...rest)
      assert.strictEqual((yield* Effect.flip(oneShot({ ...store, write }))).reason._tag, "Throttled")
    }))

  it.effect("list and prune ignore the record `clock`", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      yield* Effect.andThen(holder(memory.store()), TestClock.adjust(ttl))
      const next = yield* holder(memory.store())
      assert.lengthOf(yield* Stream.runCollect(next.service.listAllNamespaces!()), 1)
      yield* TestClock.adjust("2 days")
      assert.strictEqual(yield* Records.prune(memory.store(), { olderThan: "1 day" }), 1)
      assert.deepStrictEqual([...memory.entries.keys()], ["n-/clock"])
    }))
})

it.effect("a crashed holder's part expires in a busy record after the store's clock was set back", () =>
  Effect.gen(function*() {
    const memory = new MemoryRecords()
    const store = through(memory, "times", 0)
    const write = Effect.flatMap(holder(store, oneOfTwo), (it) => it.release())
    yield* Effect.andThen(holder(store, oneOfTwo), write)
    memory.ahead = -3_600_000
    assert.isAtMost(yield* freeAfter(store, 1000, write), ttl + 1000)
  }))

it.effect("writtenAt is ignored unless the store has a clockResolution", () =>
  Effect.gen(function*() {
    for (const writtenAt of [0, new Date(0) as never]) {
      const real = new MemoryRecords().store()
      const store: Records.Store = {
        ...real,
        read: (...args) => Effect.map(real.read(...args), (found) => found && { ...found, writtenAt })
      }
      yield* Effect.andThen(holder(store), TestClock.adjust(ttl))
      assert.strictEqual(yield* oneShot(store), "Acquired")
    }
  }))

it.effect("a store's clockResolution must be a number of milliseconds", () =>
  Effect.gen(function*() {
    for (const clockResolution of [-1, NaN, Infinity, "1 second" as never]) {
      const { message } = yield* Effect.flip(Records.make(new MemoryRecords().store({ clockResolution })))
      assert.match(message, /clockResolution.*allowed/)
    }
  }))
