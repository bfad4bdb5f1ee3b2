/** The options `retries` and `retryDelay`, and a failure during a shutdown. Unless stated, the job is hourly. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Exit, Fiber, Option, Schedule } from "effect"
import { Job, type LockBackend, LockLost } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { type Instance, instances, type Options, pass } from "./instances.ts"
import { network } from "./network.ts"

const down = Effect.fail("the vendor is down")
const polled = () => ({ awaitTurn: undefined })

/** A job just before its first tick. `work` gets the number of the start, and `starts` has seconds since that tick. */
const job = Effect.fnUntraced(function*(
  options: Options,
  work: (nth: number) => Effect.Effect<unknown, unknown, LockBackend> = () => down
) {
  const fleet = yield* instances
  const starts: Array<number> = []
  const run = Effect.flatMap(Clock.currentTimeMillis, (now) => work(starts.push(now / 1000 - 3600)))
  yield* TestClock.setTime(3_599_000)
  const begin = (name: string, replace?: Parameters<typeof fleet.begin>[3]) =>
    fleet.begin(name, run, { atMostFor: "5 minutes", ...options }, replace)
  const delays = () => starts.slice(1).map((at, nth) => at - starts[nth]!)
  return { ...fleet, begin, starts, delays }
})

const lastTickOn = ({ on }: Instance) =>
  Effect.map(on(Job.status("k")), ({ lastTick }) => {
    const { starts, state } = Option.getOrThrow(lastTick)
    return `${state} after ${starts}`
  })

/** A delay gets up to a quarter of jitter, and then a gap of up to 2 seconds. */
const assertDelays = (delays: ReadonlyArray<number>, expected: ReadonlyArray<number>) => {
  assert.lengthOf(delays, expected.length, `delays of ${delays}`)
  expected.forEach((least, nth) => assert.closeTo(delays[nth]!, least * 1.125 + 1.5, least / 8 + 1.5))
}

describe("a failed run", () => {
  it.effect("is not retried by default", () =>
    Effect.gen(function*() {
      const { begin, starts } = yield* job({})
      const a = yield* begin("a")
      yield* pass(30)
      assert.deepStrictEqual([starts, yield* lastTickOn(a)], [[0], "failed after 1"])
    }))

  it.effect("is retried after doubling delays until it succeeds, which is no takeover and no error", () =>
    Effect.gen(function*() {
      const kinds: Array<string> = []
      const work = (nth: number) =>
        Effect.flatMap(Job.tick, ({ kind }) => kinds.push(kind) && nth < 4 ? down : Effect.void)
      const { begin, delays, linesWith } = yield* job({ retries: 5 }, work)
      const [a] = [yield* begin("a"), yield* begin("b"), yield* begin("c", polled)]
      yield* pass(30)
      assertDelays(delays(), [30, 60, 120])
      assert.deepStrictEqual(kinds, ["scheduled", "restart", "restart", "restart"])
      assert.strictEqual(yield* lastTickOn(a), "succeeded after 4")
      assert.lengthOf(linesWith("and runs again in"), 3)
      assert.deepStrictEqual([...linesWith("Error:"), ...linesWith("taken over")], [])
    }))

  it.effect("is no takeover if a standby gets the lock only after the delay, but a crash in its retry is", () =>
    Effect.gen(function*() {
      const work = (nth: number) => nth === 1 ? down : nth === 2 ? Effect.never : Effect.void
      const { begin, linesWith, starts } = yield* job({ retries: 2, retryDelay: "2 minutes" }, work)
      const a = yield* begin("a")
      yield* pass(1)
      const b = yield* begin("b")
      yield* TestClock.adjust("50 seconds")
      yield* b.awake.close
      yield* Fiber.interrupt(a.fiber)
      yield* pass(1)
      yield* b.awake.open
      yield* pass(1)
      assert.deepStrictEqual([starts.length, linesWith("taken over")], [2, []])

      yield* begin("c")
      yield* pass(1)
      yield* b.awake.close
      yield* pass(1)
      yield* b.awake.open
      assert.deepStrictEqual([starts.length, linesWith("taken over").length], [3, 1])
    }))

  it.effect("counts as running during its delay, and as failed after its last retry", () =>
    Effect.gen(function*() {
      const { begin, linesWith, starts } = yield* job({ retries: 1, retryDelay: "2 minutes" })
      const [a] = [yield* begin("a"), yield* begin("b")]
      yield* pass(1)
      assert.strictEqual(yield* lastTickOn(a), "running after 1")
      yield* pass(30)
      assert.deepStrictEqual([starts.length, yield* lastTickOn(a)], [2, "failed after 2"])
      assert.lengthOf(linesWith("the next tick runs as planned"), 1)
    }))

  it.effect("that times out is retried, but not so late that it costs the next tick", () =>
    Effect.gen(function*() {
      const { begin, linesWith, starts } = yield* job({ retries: 50 }, () => Effect.never)
      yield* begin("a")
      yield* pass(61)
      assert.isAbove(starts.length, 4)
      assert.isAtMost(starts.at(-2)!, 3000)
      assert.strictEqual(starts.at(-1), 3600)
      assert.lengthOf(linesWith("too close to the next tick"), 1)
    }))

  const lost = Effect.fail(new LockLost({ key: "row", ownerId: "o", reason: "Gone" }))
  it.effect.each([["fails", down], ["loses an inner lock", lost]] as const)(
    "gets no shorter delay to fit before the next tick, if it %s",
    ([, work]) =>
      Effect.gen(function*() {
        const { begin, delays } = yield* job({ retries: 5, retryDelay: "21 minutes" }, () => work)
        const a = yield* begin("a")
        yield* pass(59)
        assertDelays(delays(), [21 * 60])
        assert.strictEqual(yield* lastTickOn(a), "failed after 2")
      })
  )
})

describe("the count and the delay survive", () => {
  const options: Options = { retries: 2, retryDelay: "10 minutes", atMostFor: "1 minute", catchUp: "1 minute" }

  it.effect.each(["with", "without"])(
    "a deployment late in a long delay, %s a standby",
    (hasStandby) =>
      Effect.gen(function*() {
        const { begin, delays } = yield* job(options)
        const a = yield* begin("a")
        yield* pass(1)
        if (hasStandby === "with") yield* begin("b")
        yield* pass(7)
        yield* Fiber.interrupt(a.fiber)
        const c = yield* begin("c")
        yield* pass(45)
        assertDelays(delays(), [600, 1200])
        assert.strictEqual(yield* lastTickOn(c), "failed after 3")
      })
  )

  it.effect("a crash in a delay", () =>
    Effect.gen(function*() {
      const { begin, delays } = yield* job(options)
      yield* begin("a", network(({ second }) => second < 3900 ? "answered" : "not sent"))
      yield* pass(8)
      const b = yield* begin("b")
      yield* pass(45)
      assertDelays(delays(), [600, 1200])
      assert.strictEqual(yield* lastTickOn(b), "failed after 3")
    }))

  it.effect("an outage that keeps the failure out of the record, and costs the lock", () =>
    Effect.gen(function*() {
      const { begin, delays } = yield* job({ retries: 1, retryDelay: "10 minutes" }, () => Effect.delay(down, 2000))
      const a = yield* begin("a", network(({ second }) => second > 3601 && second < 3720 ? "not sent" : "answered"))
      yield* pass(30)
      assertDelays(delays(), [602])
      assert.strictEqual(yield* lastTickOn(a), "failed after 2")
    }))
})

const rarelyPolled = () => ({ ...polled(), defaults: { schedule: Schedule.spaced("1 minute") } })

describe.each([["wakes its waiters", undefined], ["is polled", polled], ["is rarely polled", rarelyPolled]] as const)(
  "during a delay, on a backend that %s,",
  (_, replace) => {
    const waitingFleet = Effect.gen(function*() {
      const fleet = yield* job({ retries: 5, retryDelay: "2 minutes" })
      for (const name of ["a", "b", "c", "d"]) yield* fleet.begin(name, replace)
      const operator = yield* fleet.begin("operator", replace)
      yield* Fiber.interrupt(operator.fiber)
      yield* pass(1)
      return { ...fleet, operator }
    })

    it.effect("a stop ends the tick, and the next one runs", () =>
      Effect.gen(function*() {
        const { linesWith, operator, starts } = yield* waitingFleet
        assert.strictEqual(yield* operator.on(Job.stopRun("k")), "Stopping")
        yield* pass(60)
        assert.deepStrictEqual(starts, [0, 3600])
        assert.isNotEmpty(linesWith("its run was stopped"))
      }))

    it.effect("a pause comes before the retry", () =>
      Effect.gen(function*() {
        const { operator, starts } = yield* waitingFleet
        const pause = yield* Effect.forkChild(operator.on(Job.pause("k", "2 hours")), immediately)
        yield* pass(5)
        assert.deepStrictEqual(starts, [0])
        assert.deepStrictEqual(pause.pollUnsafe(), Exit.succeed("Paused"))
      }))
  }
)

it.effect("a pause comes before the retry although the runner's release takes longer than the gap", () =>
  Effect.gen(function*() {
    const { begin, starts } = yield* job({ retries: 5, retryDelay: "2 minutes" })
    yield* begin("a", ({ release }) => ({ ...polled(), release: (request) => Effect.delay(release(request), 2500) }))
    yield* pass(1)
    const operator = yield* begin("operator", polled)
    yield* Fiber.interrupt(operator.fiber)
    const pause = yield* Effect.forkChild(operator.on(Job.pause("k", "2 hours")), immediately)
    yield* pass(5)
    assert.deepStrictEqual([starts.length, pause.pollUnsafe()], [1, Exit.succeed("Paused")])
  }))

describe("a run that fails in its gracePeriod", () => {
  const work = (nth: number) => nth === 1 ? Effect.delay(down, "70 seconds") : Effect.void

  const afterShutdown = Effect.fnUntraced(function*(options: Options) {
    const { begin, linesWith, starts } = yield* job({ gracePeriod: "1 minute", ...options }, work)
    const a = yield* begin("a")
    yield* pass(1)
    yield* Effect.forkChild(Fiber.interrupt(a.fiber), immediately)
    yield* pass(1)
    const b = yield* begin("b")
    yield* pass(5)
    return { linesWith, runs: starts.length, lastTick: yield* lastTickOn(b) }
  })

  it.effect("is restarted, and uses up no start", () =>
    Effect.gen(function*() {
      const { lastTick, linesWith, runs } = yield* afterShutdown({})
      assert.deepStrictEqual([runs, lastTick], [2, "succeeded after 1"])
      assert.match(linesWith("gracePeriod")[0]!, /^Warn.*another instance can restart/)
    }))

  it.effect("has failed with ifCrashed: skip", () =>
    Effect.gen(function*() {
      const { lastTick, runs } = yield* afterShutdown({ ifCrashed: "skip", atLeastFor: "10 minutes" })
      assert.deepStrictEqual([runs, lastTick], [1, "failed after 1"])
    }))
})

describe("is refused:", () => {
  const hourly = Job.every("1 hour")
  const limit = { atMostFor: "1 minute" } as const
  const scheduled = (options: Partial<Job.JobOptions>) =>
    Job.schedule(Effect.void, "k", hourly, { ...limit, ...options })
  const refusalOf = (call: Effect.Effect<unknown, { readonly message: string }, LockBackend>) =>
    Effect.provide(Effect.map(Effect.flip(call), ({ message }) => message), Memory.layer())

  for (const [field, option] of [["retries", { retries: 1 }], ["retryDelay", { retryDelay: 1000 }]] as const) {
    const calls = {
      "Job.guard": Job.guard(Effect.void, "k", { ...limit, ...option }),
      "ifCrashed: \"skip\"": scheduled({ ...option, ifCrashed: "skip" }),
      "an atLeastFor of 0": scheduled({ ...option, atLeastFor: 0 }),
      "a schedule other than": Job.schedule(Effect.void, "k", Schedule.spaced(1000), {
        ...limit,
        ...option,
        atLeastFor: 500
      })
    }
    for (const [where, call] of Object.entries(calls)) {
      it.effect(`${field} with ${where}`, () =>
        Effect.map(refusalOf(call), (message) => assert.include(message, `no ${field} with ${where}`)))
    }
  }

  it.effect.each([-1, 1.5, 101, Infinity, NaN, "2", null])("retries: %s", (retries) =>
    Effect.map(
      refusalOf(scheduled({ retries: retries as number })),
      (message) => assert.include(message, "a whole number from 0 to 100")
    ))

  it.effect.each([0, -1, "soon", "2 days"])("retryDelay: %s", (retryDelay) =>
    Effect.map(
      refusalOf(scheduled({ retries: 1, retryDelay: retryDelay as number })),
      (message) => assert.include(message, "retryDelay")
    ))
})
