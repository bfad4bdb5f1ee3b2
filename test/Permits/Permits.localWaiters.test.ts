/** Permit callers and readers try in parallel while there is room. Their server is 20 ms away, in virtual time. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Option, Schedule } from "effect"
import { Lock, LockBackendError, Permits } from "effect-lock"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { traces } from "../support/interruptions.ts"
import { log, many, pooled, timed } from "../support/pooledBackend.ts"
import { backend, hold, unreachable } from "../support/stubBackend.ts"
import { stallingClock } from "../support/wrongClocks.ts"

const fork = Effect.forkChild(immediately)

/** Notes who began when. */
const starts = () => {
  const begun: Array<{ readonly name: string | number; readonly at: number }> = []
  const work = (name: string | number, millis: number) =>
    Effect.andThen(Effect.map(Clock.currentTimeMillis, (at) => begun.push({ name, at })), Effect.sleep(millis))
  return { begun, work, by: (at: number) => begun.filter((each) => each.at <= at).map(({ name }) => name) }
}

const range = (count: number) => Array.from({ length: count }, (_, n) => n)

describe("local waiters that attempt in parallel", () => {
  it.effect("waiters fill the limit in one round trip, in order, and send no attempt beyond it", () =>
    Effect.gen(function*() {
      const made = yield* pooled({})
      const { by, work } = starts()
      const callers = yield* fork(many(200, (n) => Permits.make("k", 50).withPermit(work(n, 400))).pipe(made.provide))
      yield* TestClock.adjust("300 millis")
      assert.deepStrictEqual(by(20), range(50))
      // The next caller represents this process in the server's queue.
      assert.strictEqual(new Set(made.sent.map(({ ownerId }) => ownerId)).size, 51)
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(callers)
      assert.deepStrictEqual(by(500), range(100))
      assert.deepStrictEqual(by(Infinity), range(200))
      assert.deepStrictEqual(traces(made), [0, 0, 0, 0])
    }))

  it.effect("waiters with different numbers of permits attempt in parallel as far as they fit", () =>
    Effect.gen(function*() {
      const { provide } = yield* pooled({})
      const { by, work } = starts()
      const weights = [1, 3, 2, 1, 4, 1]
      const callers = yield* fork(
        many(6, (n) => Permits.make("k", 10).withPermits(weights[n]!)(work(n, 400))).pipe(provide)
      )
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(callers)
      assert.deepStrictEqual([by(20), by(400), by(Infinity)], [range(4), range(4), range(6)])
    }))

  it.effect("readers do not pass a waiting writer", () =>
    Effect.gen(function*() {
      const { provide } = yield* pooled({})
      const { by, work } = starts()
      const callers = yield* fork(
        many(7, (n) => (n === 3 ? Lock.guard : Lock.guardRead)(work(n, 400), "k")).pipe(provide)
      )
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(callers)
      assert.deepStrictEqual([by(400), by(800), by(Infinity)], [range(3), range(4), range(7)])
    }))

  it.effect("waiters stop their attempts while another process has the room, and resume in order", () =>
    Effect.gen(function*() {
      const { provide, real, sent } = yield* pooled({})
      const other = yield* pooled({ roundTrip: 0 }, real)
      const permits = Permits.make("k", 40)
      yield* fork(permits.withPermits(37)(Effect.sleep("1 second")).pipe(other.provide))
      const { by, work } = starts()
      const callers = yield* fork(many(40, (n) => permits.withPermit(work(n, 5000))).pipe(provide))
      yield* TestClock.adjust("900 millis")
      assert.deepStrictEqual(by(900), range(3))
      assert.lengthOf(new Set(sent.filter(({ at }) => at > 0).map(({ ownerId }) => ownerId)), 1)
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(callers)
      // Twice as many in each round trip.
      assert.deepStrictEqual(by(1000 + 7 * 20), range(40))
    }))

  it.effect("a permit that another process frees does not make all waiters retry", () =>
    Effect.gen(function*() {
      const { provide, real, sent } = yield* pooled({})
      const other = yield* pooled({ roundTrip: 0 }, real)
      const permits = Permits.make("k", 40)
      yield* fork(many(40, (n) => permits.withPermit(Effect.sleep(n < 5 ? 500 + 500 * n : 5000))).pipe(other.provide))
      yield* TestClock.adjust("10 millis")
      const callers = yield* fork(many(40, () => permits.withPermit(Effect.sleep(5000))).pipe(provide))
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(callers)
      // For each of the five: the queue's next head, and one caller that attempts in parallel.
      const askers = new Set(sent.filter(({ at }) => at > 100 && at < 3000).map(({ ownerId }) => ownerId))
      assert.isAtMost(askers.size, 1 + 5 * 2)
    }))

  it.effect("a waiter whose attempt is in flight gets no hand-over", () =>
    Effect.gen(function*() {
      const made = yield* pooled({})
      const permits = Permits.make("k", 3, { handOver: "250 millis" })
      const caller = (n: number) => Effect.delay(permits.withPermit(Effect.sleep(10)), n === 0 ? 0 : 25)
      const callers = yield* fork(many(3, caller).pipe(made.provide))
      yield* TestClock.adjust("1 second")
      yield* Fiber.join(callers)
      assert.deepStrictEqual([made.count("acquire"), made.count("release")], [3, 3])
      assert.deepStrictEqual(traces(made), [0, 0, 0, 0])
    }))

  it.effect("a hand-over skips waiters with an attempt in flight, and goes to the one behind them", () =>
    Effect.gen(function*() {
      const made = yield* pooled({})
      const { by, work } = starts()
      const permits = Permits.make("k", 3, { handOver: "250 millis" })
      const caller = (n: number) => Effect.delay(permits.withPermit(work(n, 10)), n === 0 ? 0 : 25)
      const callers = yield* fork(many(4, caller).pipe(made.provide))
      yield* TestClock.adjust("1 second")
      yield* Fiber.join(callers)
      assert.deepStrictEqual([by(30), made.count("acquire")], [[0, 3], 3])
    }))

  it.effect("a waiter uses a new owner id after a refusal, because a backend may retire the old one", () =>
    Effect.gen(function*() {
      const retired = new Set<string>()
      const { provide, real } = yield* backend((real) => ({
        tryAcquire: (request) =>
          retired.has(request.ownerId) ? Effect.die("retired") : Effect.tap(
            Effect.delay(Effect.suspend(() => real.tryAcquire(request)), "20 millis"),
            ({ _tag }) => Effect.sync(() => _tag === "Held" && !request.willWait && retired.add(request.ownerId))
          )
      }))
      const writer = yield* hold(real, "k", "writer")
      const readers = yield* fork(many(5, () => Lock.guardRead(Effect.void, "k")).pipe(provide))
      yield* Effect.andThen(TestClock.adjust("1 second"), writer.release)
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(readers)
      assert.strictEqual(retired.size, 4)
    }))

  it.effect("a waiter releases what its unanswered attempt may have taken before it waits again", () =>
    Effect.gen(function*() {
      let attempts = 0
      const made = yield* backend((real) => ({
        tryAcquire: (request) => {
          const isLost = ++attempts === 2
          const reply = Effect.tap(Effect.suspend(() => real.tryAcquire(request)), Effect.sleep("20 millis"))
          return isLost ? Effect.andThen(reply, Effect.fail(unreachable("acquire"))) : reply
        }
      }))
      const { by, work } = starts()
      const callers = yield* fork(many(3, (n) => Permits.make("k", 3).withPermit(work(n, 5000))).pipe(made.provide))
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(callers)
      assert.sameMembers(by(1000), range(3))
      assert.deepStrictEqual(traces(made), [0, 0, 0, 0])
    }))

  it.effect("waiters report an outage, not contention, if their attempts fail", () =>
    Effect.gen(function*() {
      const { link, provide } = yield* pooled({})
      link.hangs = () => true
      const read = timed(Lock.guardRead(Effect.void, "k", { wait: "1 second" }))
      const readers = yield* fork(many(200, () => read).pipe(provide, log().logged))
      yield* TestClock.adjust("1 minute")
      for (const { error } of yield* Fiber.join(readers)) assert.instanceOf(error, LockBackendError)
    }))

  it.effect("no waiter attempts in parallel beyond the smallest limit of those before it", () =>
    Effect.gen(function*() {
      const { count, provide } = yield* pooled({})
      const limits = [10, 2, 10, 10]
      const callers = yield* fork(many(4, (n) => Permits.make("k", limits[n]!).withPermit(Effect.void)).pipe(provide))
      yield* TestClock.adjust(1)
      const atFirst = count("acquire")
      yield* Effect.andThen(TestClock.adjust("1 minute"), Fiber.join(callers))
      assert.strictEqual(atFirst, 2)
    }))

  it.effect("a reader that does not wait never passes a writer that queues behind other readers", () =>
    Effect.gen(function*() {
      const { provide } = yield* pooled({})
      const reader = provide(Lock.guardRead(Effect.sleep(400), "k"))
      yield* fork(many(2, () => reader))
      yield* TestClock.adjust(100)
      yield* Effect.andThen(fork(reader), fork(provide(Lock.guard(Effect.void, "k"))))
      const late = yield* fork(provide(Effect.scoped(Lock.withReadLockIfAvailable("k"))))
      yield* TestClock.adjust("1 minute")
      assert.isTrue(Option.isNone(yield* Fiber.join(late)))
    }))

  it.effect("a waiter that has no retries still gets the very last permit", () =>
    Effect.gen(function*() {
      const { provide } = yield* pooled({})
      const permits = Permits.make("k", 200, { schedule: Schedule.recurs(0) })
      const callers = yield* fork(many(200, () => permits.withPermit(Effect.sleep(400))).pipe(provide))
      yield* TestClock.adjust("1 minute")
      assert.lengthOf(yield* Fiber.join(callers), 200)
    }))
})

describe("many readers with a short wait", () => {
  const ways = {
    "a wait of a second": { wait: 1000 },
    "a wait of 1 ms": { wait: 1 },
    "no retries": { schedule: Schedule.recurs(0) }
  }
  for (const [name, options] of Object.entries(ways)) {
    it.effect(`400 readers with ${name} all get the lock`, () =>
      Effect.gen(function*() {
        const made = yield* pooled({})
        const readers = yield* fork(
          many(400, () => Lock.guardRead(Effect.sleep(2000), "k", options)).pipe(made.provide)
        )
        yield* TestClock.adjust("1 minute")
        yield* Fiber.join(readers)
        assert.strictEqual(made.count("acquire"), 400)
        assert.deepStrictEqual(traces(made), [0, 0, 0, 0])
      }))

    it.effect(`readers with ${name} fail with LockContended behind a writer`, () =>
      Effect.gen(function*() {
        const { provide, real } = yield* pooled({})
        yield* hold(real, "k", "writer")
        const readers = yield* fork(
          many(200, () => Effect.flip(Lock.guardRead(Effect.void, "k", options))).pipe(provide)
        )
        yield* TestClock.adjust("1 minute")
        const errors = (yield* Fiber.join(readers)).map((error) => error._tag === "LockContended" && error.reason)
        assert.deepStrictEqual([...new Set(errors)], ["wait" in options ? "WaitOver" : "ScheduleOver"])
      }))
  }

  it.effect("readers get a free lock although a stall has used up their wait before their turn", () =>
    Effect.gen(function*() {
      const { provide } = yield* pooled({})
      const { onClock, stall } = yield* stallingClock
      const reader = Lock.guardRead(Effect.sleep(400), "k", { wait: 100 })
      const readers = yield* fork(many(200, () => reader).pipe(provide, onClock))
      yield* Effect.andThen(TestClock.adjust(1), stall(200))
      yield* TestClock.adjust("1 minute")
      assert.lengthOf(yield* Fiber.join(readers), 200)
    }))
})
