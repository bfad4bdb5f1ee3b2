import { assert, describe, it } from "@effect/vitest"
import { Effect, type Fiber, Option, Scheduler } from "effect"
import { Lock, LockBackendError, Unreachable } from "effect-lock"
import { LocalQueue, QueueEntry, type WakeReason } from "../../../../src/internal/lock/queueing/localQueue.ts"
import { ChurnMap } from "../../../../src/internal/lock/support/churnMap.ts"
import { backend } from "../../../support/stubBackend.ts"

interface Caller {
  readonly entry: QueueEntry
  /** The values that it was woken with. */
  readonly wakes: Array<WakeReason>
}

interface WaitLimits {
  readonly since?: number
  readonly wait?: number
  readonly outageBudget?: number
}

const makeQueues = Effect.map(Effect.withFiber(Effect.succeed), (fiber: Fiber.Fiber<unknown, unknown>) => {
  const queues = new ChurnMap<string, LocalQueue>()
  const of = (key = "k") => LocalQueue.of(queues, key)
  const caller = ({ outageBudget = 30_000, since = 0, wait = Infinity }: WaitLimits = {}): Caller => {
    const wakes: Array<WakeReason> = []
    const entry = new QueueEntry(fiber, since, wait, outageBudget)
    entry.wake = () => wakes.push(entry.wakeReason!)
    return { entry, wakes }
  }
  /** Callers that entered in this order; the first is the head. */
  const queueOf = (count: number, limits: ReadonlyArray<WaitLimits> = []) => {
    const queue = of()
    const callers = Array.from({ length: count }, (_, i) => caller(limits[i]))
    for (const { entry } of callers) queue.enter(entry)
    return { queue, callers }
  }
  return { queues, of, caller, queueOf }
})

// Wake-ups are tasks of the fiber's dispatcher: those given so far have run when a yield of the same fiber returns.
const delivered = Effect.yieldNow

const states = (callers: ReadonlyArray<Caller>) => callers.map(({ entry }) => entry.state)

const refused = new LockBackendError({
  backend: "test",
  operation: "acquire",
  key: "k",
  reason: new Unreachable({ detail: "ECONNREFUSED" })
})

describe("the head of the queue", () => {
  it.effect("the first caller is the head at once, and the others are parked", () =>
    Effect.gen(function*() {
      const { caller, of } = yield* makeQueues
      const queue = of()
      assert.isTrue(queue.isEmpty)
      const [a, b, c] = [caller(), caller(), caller()]
      for (const { entry } of [a, b, c]) queue.enter(entry)
      assert.deepStrictEqual(states([a, b, c]), ["head", "parked", "parked"])
      assert.deepStrictEqual([queue.isEmpty, queue.parked], [false, 2])
      yield* delivered
      assert.deepStrictEqual([a.wakes, b.wakes, c.wakes], [[], [], []])
    }))

  it.effect("callers become the head in the order of arrival", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers, queue } = queues.queueOf(5)
      const order: Array<number> = []
      for (let i = 0; i < 5; i++) {
        order.push(callers.findIndex(({ entry }) => entry.state === "head"))
        assert.strictEqual(queue.parked, 4 - i)
        queue.leave(callers[i]!.entry)
      }
      assert.deepStrictEqual(order, [0, 1, 2, 3, 4])
      yield* delivered
      assert.deepStrictEqual(callers.map(({ wakes }) => wakes), [
        [],
        ["proceed"],
        ["proceed"],
        ["proceed"],
        ["proceed"]
      ])
    }))

  it.effect("the head changes at once, but the wake-up goes through the scheduler", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers: [a, b], queue } = queues.queueOf(2)
      queue.leave(a!.entry)
      assert.deepStrictEqual([b!.entry.state, b!.entry.wakeReason, b!.wakes], ["head", "proceed", []])
      yield* delivered
      assert.deepStrictEqual(b!.wakes, ["proceed"])
    }))

  it.effect("the wake-up is kept for a caller that is not parked, and wakes one that parks meanwhile", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers: [a, b, c], queue } = queues.queueOf(3)
      b!.entry.wake = undefined
      queue.leave(a!.entry)
      yield* delivered
      assert.strictEqual(b!.entry.wakeReason, "proceed")
      const wakeUps: Array<WakeReason> = []
      c!.entry.wake = undefined
      queue.leave(b!.entry)
      c!.entry.wake = () => wakeUps.push(c!.entry.wakeReason!)
      yield* delivered
      assert.deepStrictEqual(wakeUps, ["proceed"])
    }))

  it.effect("the queue advances if its new head leaves before it runs", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers, queue } = queues.queueOf(3)
      const [a, b, c] = callers
      queue.leave(a!.entry)
      queue.leave(b!.entry)
      assert.deepStrictEqual(states(callers), ["left", "left", "head"])
      yield* delivered
      assert.deepStrictEqual(c!.wakes, ["proceed"])
    }))

  it.effect("10,000 callers hand over to each other without nesting", () =>
    Effect.gen(function*() {
      const { queueOf, queues } = yield* makeQueues
      const { callers, queue } = queueOf(10_000)
      let served = 0
      for (const caller of callers) {
        caller.entry.wake = () => {
          served++
          queue.leave(caller.entry)
        }
      }
      queue.leave(callers[0]!.entry)
      while (served < 9_999) {
        const before = served
        yield* delivered
        assert.isAbove(served, before, "the queue has stalled")
      }
      assert.deepStrictEqual([queue.isEmpty, queue.parked, queues.size], [true, 0, 0])
    }))
})

describe("a caller that leaves", () => {
  for (const leaving of [1, 2, 3, 4]) {
    it.effect(`the others keep their order and their head when caller ${leaving} leaves`, () =>
      Effect.gen(function*() {
        const queues = yield* makeQueues
        const { callers, queue } = queues.queueOf(5)
        queue.leave(callers[leaving]!.entry)
        assert.deepStrictEqual([callers[0]!.entry.state, queue.parked], ["head", 3])
        const order: Array<number> = []
        for (;;) {
          const head = callers.findIndex(({ entry }) => entry.state === "head")
          if (head < 0) break
          order.push(head)
          queue.leave(callers[head]!.entry)
        }
        assert.deepStrictEqual(order, [0, 1, 2, 3, 4].filter((i) => i !== leaving))
        yield* delivered
        assert.deepStrictEqual(callers[leaving]!.wakes, [])
      }))
  }

  it.effect("leaving twice changes nothing", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers, queue } = queues.queueOf(4)
      const [a, b, c, d] = callers
      for (const { entry } of [c!, c!, a!, a!]) queue.leave(entry)
      assert.deepStrictEqual(states(callers), ["left", "head", "left", "parked"])
      assert.strictEqual(queue.parked, 1)
      queue.leave(b!.entry)
      assert.strictEqual(d!.entry.state, "head")
    }))

  it.effect("leaving without having entered changes nothing", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers, queue } = queues.queueOf(2)
      queue.leave(queues.caller().entry)
      assert.deepStrictEqual([states(callers), queue.parked, queues.queues.size], [["head", "parked"], 1, 1])
    }))

  it.effect("a head that leaves clears its grant and wake-up callback, and keeps the last refusal and outage", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers: [a], queue } = queues.queueOf(2)
      const holder = {
        ownerId: "a",
        since: Option.none(),
        remaining: Option.none(),
        fencingToken: Option.none(),
        metadata: {}
      }
      queue.grant = { describe: () => holder, isInUse: true } as unknown as typeof queue.grant
      queue.wakeHead = () => {}
      queue.refusedBy = [holder]
      queue.outage = { since: 0, error: refused }
      queue.leave(a!.entry)
      assert.deepStrictEqual(
        [queue.grant, queue.wakeHead, queue.refusedBy, queue.outage],
        [undefined, undefined, [holder], { since: 0, error: refused }]
      )
    }))
})

describe("the first waiter's pause", () => {
  it.effect("only the first caller that queues behind it wakes the first waiter", () =>
    Effect.gen(function*() {
      const { caller, of } = yield* makeQueues
      const queue = of()
      let nudges = 0
      queue.wakeHead = () => nudges++
      queue.enter(caller().entry)
      assert.strictEqual(nudges, 0)
      queue.enter(caller({ wait: 5_000 }).entry)
      assert.strictEqual(nudges, 1)
      for (let i = 0; i < 100; i++) queue.enter(caller({ wait: 5_000 + i }).entry)
      assert.strictEqual(nudges, 1)
    }))
})

describe("an outage", () => {
  it.effect("an outage fails only waiters whose budget is spent, counted from its start or their arrival", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers, queue } = queues.queueOf(6, [
        { outageBudget: 1 },
        { outageBudget: 1_000 },
        { outageBudget: 1_001 },
        { since: 5_600, outageBudget: 500 },
        { since: 5_500, outageBudget: 500 },
        { outageBudget: Infinity }
      ])
      queue.outage = { since: 5_000, error: refused }
      queue.failParked(6_000)
      assert.deepStrictEqual(states(callers), ["head", "left", "parked", "parked", "left", "parked"])
      assert.strictEqual(queue.parked, 3)
      yield* delivered
      assert.deepStrictEqual(callers.map(({ wakes }) => wakes), [[], [refused], [], [], [refused], []])
      queue.leave(callers[0]!.entry)
      assert.deepStrictEqual(states(callers), ["left", "left", "head", "parked", "left", "parked"])
    }))

  it.effect("a waiter that an outage failed can leave without disturbing the queue", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers, queue } = queues.queueOf(4, [{}, { outageBudget: 0 }, {}, {}])
      queue.outage = { since: 0, error: refused }
      queue.failParked(0)
      queue.leave(callers[1]!.entry)
      assert.deepStrictEqual(states(callers), ["head", "left", "parked", "parked"])
      assert.strictEqual(queue.parked, 2)
    }))
})

describe("close", () => {
  it.effect("close fails all parked callers, wakes the first waiter, and leaves it at the head", () =>
    Effect.gen(function*() {
      const queues = yield* makeQueues
      const { callers, queue } = queues.queueOf(3)
      let nudges = 0
      queue.wakeHead = () => nudges++
      queue.close(refused)
      assert.deepStrictEqual([states(callers), queue.parked, nudges], [["head", "left", "left"], 0, 1])
      yield* delivered
      assert.deepStrictEqual(callers.map(({ wakes }) => wakes), [[], [refused], [refused]])
      for (const { entry } of callers) queue.leave(entry)
      assert.strictEqual(queues.queues.size, 0)
    }))
})

describe("the queue of a key", () => {
  it.effect("all callers of a key share one queue, which is removed with the last of them", () =>
    Effect.gen(function*() {
      const { caller, of, queues } = yield* makeQueues
      const queue = of()
      const [a, b] = [caller(), caller()]
      queue.enter(a.entry)
      assert.strictEqual(of(), queue)
      assert.notStrictEqual(of("other"), queue)
      of().enter(b.entry)
      queue.leave(a.entry)
      assert.strictEqual(of(), queue)
      queue.leave(b.entry)
      assert.isUndefined(queues.get("k"))
      assert.notStrictEqual(of(), queue)
    }))

  it.effect("a new queue has no outage or refusal of the old one", () =>
    Effect.gen(function*() {
      const { caller, of } = yield* makeQueues
      const first = caller()
      of().enter(first.entry)
      of().outage = { since: 0, error: refused }
      of().refusedBy = []
      of().leave(first.entry)
      assert.deepStrictEqual([of().outage, of().refusedBy], [undefined, undefined])
    }))

  it.effect("leaving an old queue does not remove the new queue of the same key", () =>
    Effect.gen(function*() {
      const { caller, of, queues } = yield* makeQueues
      const [a, b] = [caller(), caller()]
      const older = of()
      older.enter(a.entry)
      older.leave(a.entry)
      const newer = of()
      newer.enter(b.entry)
      older.leave(a.entry)
      assert.strictEqual(queues.get("k"), newer)
    }))

  it.effect("random entering and leaving behaves like a plain list, and leaves nothing behind", () =>
    Effect.gen(function*() {
      const { caller, of, queues } = yield* makeQueues
      let seed = 7
      const draw = (below: number) => {
        seed = (Math.imul(seed, 1_103_515_245) + 12_345) & 0x7fffffff
        return (seed >>> 8) % below
      }
      const model: Array<Caller> = []
      for (let step = 0; step < 20_000; step++) {
        if (draw(20) < 10) {
          const came = caller({ wait: draw(1_000) })
          of().enter(came.entry)
          model.push(came)
        } else if (model.length > 0) {
          const [removed] = model.splice(draw(model.length), 1)
          of().leave(removed!.entry)
          assert.strictEqual(removed!.entry.state, "left")
        }
        assert.strictEqual(queues.size, model.length === 0 ? 0 : 1)
        if (model.length === 0) continue
        assert.strictEqual(of().parked, model.length - 1)
        assert.strictEqual(model[0]!.entry.state, "head")
      }
      for (const { entry } of model.splice(0)) of().leave(entry)
      assert.strictEqual(queues.size, 0)
    }))
})

describe("callers of one process", () => {
  it.live("local callers never contend at the backend, wherever the scheduler pauses them", () =>
    Effect.gen(function*() {
      let seed = 1
      const draw = (below: number) => {
        seed = (Math.imul(seed, 1_103_515_245) + 12_345) & 0x7fffffff
        return (seed >>> 8) % below
      }
      let met = 0
      const { provide } = yield* backend((real) => ({
        tryAcquire: (request) =>
          Effect.tap(real.tryAcquire(request), (reply) =>
            Effect.sync(() => {
              if (reply._tag === "Held") met++
            }))
      }))
      const operations = (below: number) =>
        Effect.suspend(() => Effect.forEach(Array.from({ length: draw(below) }), () => Effect.void, { discard: true }))
      const hold = Effect.andThen(operations(60), Lock.guard(operations(30), "k"))
      const caller = Effect.forEach(Array.from({ length: 100 }), () => hold, { discard: true })
      for (let every = 3; every <= 12; every++) {
        yield* Effect.all([caller, caller, caller], { concurrency: "unbounded" }).pipe(
          provide,
          Effect.provideService(Scheduler.MaxOpsBeforeYield, every)
        )
      }
      assert.strictEqual(met, 0)
    }))
})
