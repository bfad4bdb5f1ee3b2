/**
 * A waiter writes itself into the holder's record as its successor, and gets a reservation at the release. These are
 * the histories in which either step could do harm.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Option } from "effect"
import { Job, Lock, LockBackend, Throttled } from "effect-lock"
import * as Records from "effect-lock/layers/Records"
import { TestClock } from "effect/testing"
import { tryAcquire } from "../../../src/backends/records/acquireAndRenew.ts"
import * as Parts from "../../../src/backends/records/parts.ts"
import { release } from "../../../src/backends/records/release.ts"
import * as State from "../../../src/backends/records/state.ts"
import { recordsIn } from "../../../src/backends/records/textStore.ts"
import { reservedFor } from "../../../src/backends/support/fairness/reservationRule.ts"
import { type Part, reader } from "../../../src/internal/common/contract/parts.ts"
import { MemoryRecords } from "../../support/backends/memoryRecords.ts"
import { type Operations, operationsWith } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"

const ttl = 20_000
const base = { key: "k", ttl: Duration.millis(ttl), budget: Duration.seconds(3), metadata: {} }
const operations = operationsWith({ ttl, budget: base.budget, unanswered: false })
const name = "n-/l-k"
const recordIn = (memory: MemoryRecords) => JSON.parse(memory.entries.get(name)!.text)

/** One process that asks for this part, or for all of the lock. */
const open = (store: Records.Store, part?: Part) =>
  Effect.map(Records.make(store), (backend) => operations(backend, { part }))

/** The answer to an attempt of a waiter. */
const wait = (locks: Operations, ownerId: string) => locks.attemptOutcome(ownerId, { willWait: true })

/** The answer to the first attempt of a new process. */
const newcomer = (store: Records.Store, willWait: boolean, part?: Part) =>
  Effect.flatMap(open(store, part), (it) => it.attemptOutcome("new", { willWait }))

/** `w` was refused a second ago, and `busy` has taken the lock again since. The next attempt names `w`. */
const passed = Effect.fnUntraced(function*(store: Records.Store, part?: Part, waitersStore = store) {
  const [busy, waiter] = [yield* open(store), yield* open(waitersStore, part)]
  const { handle: first } = yield* busy.acquire("first")
  yield* wait(waiter, "w")
  yield* busy.release("first", first)
  const { handle } = yield* busy.acquire("busy")
  yield* TestClock.adjust(1000)
  return { busy, waiter, handle }
})

const named = (store: Records.Store, part?: Part) => Effect.tap(passed(store, part), ({ waiter }) => wait(waiter, "w"))

for (const [who, part] of [["a waiter for the lock", undefined], ["a reader", reader]] as const) {
  describe(`${who} that a busy process has passed`, () => {
    it.effect("the waiter writes once, after a second, and is served before the holder's next call", () =>
      Effect.gen(function*() {
        const memory = Object.assign(new MemoryRecords(), { tellsTime: true })
        const [busy, waiter] = [yield* open(memory.store()), yield* open(memory.store(), part)]
        const writes = Effect.sync(() => memory.operations().filter((each) => each === "write").length)
        const { handle: first } = yield* busy.acquire("first")
        yield* Effect.andThen(wait(waiter, "w"), busy.release("first", first))
        const { handle } = yield* Effect.tap(busy.acquire("busy"), writes)
        for (const [pause, expected] of [[999, 0], [1, 1], [2000, 0], [10_000, 0]] as const) {
          yield* Effect.andThen(TestClock.adjust(pause), wait(waiter, "w"))
          assert.strictEqual(yield* writes, expected)
        }
        const renewed = yield* busy.renew("busy", handle)
        assert(renewed._tag === "Renewed")
        assert.strictEqual(yield* busy.release("busy", renewed.handle), "Released")
        const refusal = { _tag: "Held", holders: [], retryAfter: Option.some(Duration.millis(reservedFor)) } as const
        assert.deepStrictEqual(yield* busy.tryAcquire("next", { willWait: true }), refusal)
        assert.isEmpty(yield* busy.inspect())
        assert.strictEqual(yield* wait(waiter, "w"), "Acquired")
        assert.notProperty(recordIn(memory), "successor")
      }))

    for (const [tellsAge, tellsTime] of [[true, true], [true, false], [false, false]] as const) {
      it.effect(`the waiter's write does not change a crashed holder's age (age: ${tellsAge}, time: ${tellsTime})`, () =>
        Effect.gen(function*() {
          for (const givesUp of [false, true]) {
            const store = Object.assign(new MemoryRecords(), { tellsTime }).store({ tellsAge })
            const { waiter } = yield* passed(store, part)
            const observer = yield* open(store)
            yield* Effect.andThen(TestClock.adjust(4000), wait(waiter, "w"))
            yield* wait(observer, "o")
            if (givesUp) {
              yield* Effect.andThen(
                Effect.andThen(TestClock.adjust(1), waiter.release("w")),
                TestClock.adjust(ttl - 5002)
              )
            } else yield* TestClock.adjust(ttl - 5001)
            // Without ages, its ttl counts from its first observation.
            if (!tellsAge) yield* TestClock.adjust(5000)
            const next = tellsAge ? newcomer(store, true) : wait(observer, "o")
            assert.strictEqual(yield* next, "Held")
            yield* TestClock.adjust(1)
            assert.strictEqual(yield* next, "Acquired")
          }
        }))
    }

    it.effect("a crashed waiter keeps other waiters out for five seconds after a release or a cooldown", () =>
      Effect.gen(function*() {
        for (const cooldown of [0, 3000]) {
          for (const wanted of [undefined, { permits: 1, limit: 1 }]) {
            const store = new MemoryRecords().store()
            const { busy, handle } = yield* named(store, part)
            yield* TestClock.adjust(ttl / 2)
            yield* busy.release("busy", handle, { closedFor: cooldown === 0 ? undefined : Duration.millis(cooldown) })
            yield* TestClock.adjust(cooldown + reservedFor - 1)
            assert.strictEqual(yield* newcomer(store, true, wanted), "Held")
            yield* TestClock.adjust(1)
            assert.strictEqual(yield* newcomer(store, true, wanted), "Acquired")
          }
        }
      }))

    it.effect("a waiter that gives up keeps nobody out", () =>
      Effect.gen(function*() {
        for (const cooldown of [undefined, Duration.millis(100)]) {
          for (const isFirst of [true, false]) {
            const store = new MemoryRecords().store()
            const { busy, handle, waiter } = yield* named(store, part)
            const releases = [waiter.release("w"), busy.release("busy", handle, { closedFor: cooldown })]
            yield* Effect.all(isFirst ? releases : releases.toReversed())
            yield* TestClock.adjust(100)
            assert.strictEqual(yield* newcomer(store, true), "Acquired")
          }
        }
      }))

    it.effect("the waiter does not get the lock before a cooldown is over", () =>
      Effect.gen(function*() {
        const { busy, handle, waiter } = yield* named(new MemoryRecords().store(), part)
        yield* busy.release("busy", handle, { closedFor: Duration.millis(3000) })
        yield* TestClock.adjust(2999)
        assert.strictEqual(yield* wait(waiter, "w"), "Held")
        yield* TestClock.adjust(1)
        assert.deepStrictEqual(
          [
            yield* wait(busy, "next"),
            yield* wait(waiter, "w")
          ],
          ["Held", "Acquired"]
        )
      }))

    it.effect("giving up never restores an earlier text, whose hash would be an earlier version", () =>
      Effect.gen(function*() {
        const memory = new MemoryRecords()
        const { waiter } = yield* passed(memory.store({ tellsAge: false }), part)
        const before = recordIn(memory)
        yield* Effect.andThen(wait(waiter, "w"), waiter.release("w"))
        assert.notDeepEqual(recordIn(memory), before)
      }))

    it.effect("a waiter's write that arrives late does not change a later holder's record", () =>
      Effect.gen(function*() {
        const memory = new MemoryRecords()
        const { busy, handle, waiter } = yield* passed(memory.store(), part)
        memory.failNext("write", { _tag: "Late", by: 5000 })
        const pending = yield* Effect.forkChild(Effect.ignore(wait(waiter, "w")), immediately)
        yield* Effect.andThen(Effect.replicateEffect(Effect.yieldNow, 20), TestClock.adjust(3000))
        yield* Effect.all([Fiber.join(pending), busy.release("busy", handle), busy.acquire("later")])
        const before = recordIn(memory)
        yield* TestClock.adjust(5000)
        assert.deepStrictEqual(recordIn(memory), before)
      }))
  })
}

describe("a free lock that is reserved", () => {
  const reserved = Effect.gen(function*() {
    const memory = new MemoryRecords()
    const { busy, handle, waiter } = yield* named(memory.store())
    yield* busy.release("busy", handle)
    return { memory, busy, waiter }
  })

  it.effect("guardIfAvailable and Job.guard get a free lock that is reserved", () =>
    Effect.gen(function*() {
      const ran = Effect.succeed("ran")
      for (const call of [Lock.guardIfAvailable(ran, "k"), Job.guard(ran, "k", { atMostFor: "1 minute" })]) {
        const { backend: service } = yield* Effect.flatMap(reserved, ({ memory }) => open(memory.store()))
        assert.deepStrictEqual(yield* Effect.provideService(call, LockBackend, service), Option.some("ran"))
      }
    }))

  it.effect("a caller that tries once takes a reserved lock without an age check", () =>
    Effect.gen(function*() {
      const { memory } = yield* reserved
      yield* TestClock.adjust("1 hour")
      memory.operations()
      assert.strictEqual(yield* newcomer(memory.store(), false), "Acquired")
      assert.deepStrictEqual(memory.operations(), ["read", "write"])
    }))
})

describe("two waiters", () => {
  it.effect("the waiter that came first is served first, whichever asks first", () =>
    Effect.gen(function*() {
      for (const order of ["late early release", "early late release", "late release"]) {
        const store = new MemoryRecords().store()
        const { busy, handle, waiter: early } = yield* passed(store)
        const late = yield* Effect.tap(open(store), (it) => wait(it, "late"))
        yield* busy.release("busy", handle)
        const last = yield* Effect.tap(busy.acquire("last"), TestClock.adjust(1000))
        const steps = {
          early: wait(early, "w"),
          late: wait(late, "late"),
          release: busy.release("last", last.handle)
        }
        for (const step of order.split(" ")) yield* steps[step as keyof typeof steps]
        if (order.includes("early")) assert.strictEqual(yield* steps.late, "Held", order)
        assert.strictEqual(yield* steps.early, "Acquired", order)
      }
    }))
})

it.effect("a waiter whose write is throttled gets Held, and its pause is not shortened", () =>
  Effect.gen(function*() {
    const memory = Object.assign(new MemoryRecords(), { tellsTime: true })
    const write = () => Effect.fail(new Throttled({ detail: "one write a second", retryAfter: Option.none() }))
    const { waiter } = yield* passed(memory.store(), undefined, memory.store({ write }))
    const reply = yield* waiter.tryAcquire("w", { willWait: true })
    assert.deepStrictEqual(reply._tag === "Held" && reply.retryAfter, Option.some(Duration.millis(ttl - 1000)))
  }))

describe("odd values in a record", () => {
  const odd: ReadonlyArray<unknown> = [null, true, -1, 1e300, "", "-1", "1e3", "9".repeat(400), [], {}, { toString: 1 }]
  const rewrite = (memory: MemoryRecords, change: (record: ReturnType<typeof recordIn>) => object) =>
    memory.set(name, JSON.stringify({ ...recordIn(memory), ...change(recordIn(memory)) }), memory.entries.get(name)!.at)

  it.effect("an invalid successor, or an invalid field in it, does not damage the lock", () =>
    Effect.gen(function*() {
      for (const field of [undefined, "ownerId", "permits", "limit", "firstGrant", "behind"]) {
        for (const value of odd) {
          const memory = new MemoryRecords()
          const { busy, handle } = yield* named(memory.store())
          rewrite(memory, ({ successor }) => ({ successor: field ? { ...successor, [field]: value } : value }))
          assert.strictEqual(yield* newcomer(memory.store(), true), "Held")
          assert.strictEqual(yield* busy.release("busy", handle), "Released")
          yield* TestClock.adjust(reservedFor)
          assert.strictEqual(yield* newcomer(memory.store(), true), "Acquired", `${field}: ${JSON.stringify(value)}`)
        }
      }
    }))

  it.effect("an invalid or missing firstGrant in a reservation counts as a wait of five seconds", () =>
    Effect.gen(function*() {
      for (const firstGrant of [undefined, ...odd]) {
        const memory = new MemoryRecords()
        const [rival, waiter] = [yield* open(memory.store()), yield* open(memory.store())]
        yield* newcomer(memory.store(), false, reader)
        yield* Effect.andThen(
          wait(rival, "rival"),
          wait(waiter, "w")
        )
        const owners = []
        for (const pause of [2500, 2500, 1]) {
          yield* Effect.andThen(TestClock.adjust(pause), wait(rival, "rival"))
          rewrite(memory, ({ parts: [held, wanted] }) => ({ parts: [held, { ...wanted, firstGrant }] }))
          yield* wait(waiter, "w")
          owners.push(recordIn(memory).parts[1].ownerId)
        }
        assert.deepStrictEqual(owners, ["rival", "rival", "w"], JSON.stringify(firstGrant))
      }
    }))
})

it.effect("a backend forgets a waiter that is served or gives up, and remembers a bounded number", () =>
  Effect.gen(function*() {
    for (const part of [undefined, reader]) {
      const store = new MemoryRecords().store()
      const [holder, locks] = [yield* open(store), yield* State.make(recordsIn(store), "")]
      const wait = (ownerId: string) => {
        const request = { ...base, ownerId, willWait: true }
        return part === undefined ? tryAcquire(locks, request) : Parts.tryAcquire(locks, request, part)
      }
      const { handle } = yield* holder.acquire("h")
      yield* Effect.all([wait("served"), wait("gone")])
      assert.strictEqual(locks.waiters.size, 2)
      yield* release(locks, { ...base, part, ownerId: "gone", handle: Option.none(), unanswered: false })
      yield* Effect.all([wait("gone"), holder.release("h", handle), wait("served")])
      assert.strictEqual(locks.waiters.size, 0)
      yield* TestClock.adjust(ttl)
      yield* holder.acquire("again")
      for (let each = 0; each <= State.maxRemembered; each++) yield* wait(`never released ${each}`)
      assert.strictEqual(locks.waiters.size, State.maxRemembered)
    }
  }))
