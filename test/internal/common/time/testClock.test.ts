import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Exit, Fiber } from "effect"
import { TestClock } from "effect/testing"
import { vi } from "vitest"
import {
  hintIfAbandoned,
  unlessAbandoned,
  unlessInterruptedAndAbandoned
} from "../../../../src/internal/common/time/testClock.ts"
import { immediately } from "../../../support/immediately.ts"
import { inRealTime, until } from "../../../support/until.ts"

const sleep = (millis: number) => Effect.as(Effect.sleep(millis), "slept")

/** Real work. Its timers are like those that count the patience, so the speed of the machine does not matter. */
const work = (polls: number) =>
  inRealTime(Effect.forEach(Array.from({ length: polls }), () => Effect.sleep(50), { discard: true }))

describe("waits on a test's clock", { concurrent: true }, () => {
  it.effect("a clean-up gives up without moving the clock, and a second one does not wait as long again", () =>
    Effect.gen(function*() {
      yield* TestClock.adjust(0)
      assert.isUndefined(yield* unlessAbandoned(sleep(1000)))
      assert.strictEqual(yield* Clock.currentTimeMillis, 0)
      assert.isUndefined(yield* Effect.raceFirst(unlessAbandoned(sleep(1000)), Effect.as(work(20), "still waits")))
    }))

  it.effect("a clean-up gets the whole patience again once the clock has moved", () =>
    Effect.gen(function*() {
      yield* TestClock.adjust(0)
      yield* unlessAbandoned(sleep(1000))
      yield* TestClock.adjust(1)
      assert.strictEqual(yield* unlessAbandoned(Effect.as(work(10), "done")), "done")
    }))

  it.effect("a clean-up keeps waiting while the test advances the clock between steps of real work", () =>
    Effect.gen(function*() {
      const fiber = yield* Effect.forkChild(unlessAbandoned(sleep(3000)), immediately)
      for (let step = 0; step < 3; step++) yield* Effect.andThen(work(20), TestClock.adjust(1000))
      assert.strictEqual(yield* Fiber.join(fiber), "slept")
    }))

  it.effect("another wait is never abandoned until its fiber is interrupted", () =>
    Effect.gen(function*() {
      yield* TestClock.adjust(0)
      const results: Array<string | undefined> = []
      const wait = Effect.map(unlessInterruptedAndAbandoned(1000, sleep), (result) => results.push(result))
      const fiber = yield* Effect.forkChild(Effect.uninterruptible(wait), immediately)
      yield* work(50)
      assert.isEmpty(results)
      yield* Fiber.interrupt(fiber)
      assert.deepStrictEqual(results, [undefined])
      assert.isTrue(Exit.hasInterrupts(yield* Fiber.await(fiber)))
    }))

  it.effect("an interrupted wait keeps its deadline", () =>
    Effect.gen(function*() {
      const ends: Array<unknown> = []
      const wait = Effect.all([unlessInterruptedAndAbandoned(1000, sleep), Clock.currentTimeMillis])
      const fiber = yield* Effect.forkChild(Effect.uninterruptible(Effect.map(wait, (end) => ends.push(end))))
      yield* TestClock.adjust(400)
      yield* Effect.forkChild(Fiber.interrupt(fiber), immediately)
      yield* TestClock.adjust(5000)
      assert.deepStrictEqual(ends, [["slept", 1000]])
    }))

  it.effect("an application's own wait continues, and prints one hint", () =>
    Effect.gen(function*() {
      yield* TestClock.adjust(0)
      const warn = vi.spyOn(console, "warn").mockImplementation(() => {})
      yield* Effect.addFinalizer(() => Effect.sync(() => warn.mockRestore()))
      const fiber = yield* Effect.forkChild(hintIfAbandoned(sleep(1000), "advance the clock"), immediately)
      yield* until("the hint", () => warn.mock.calls.length > 0)
      yield* work(5)
      yield* TestClock.adjust(1000)
      assert.strictEqual(yield* Fiber.join(fiber), "slept")
      assert.deepStrictEqual(warn.mock.calls, [["effect-lock: advance the clock"]])
    }))

  it.live("on any other clock, no wait is abandoned, even if that clock stands still", () =>
    Effect.gen(function*() {
      const frozen = Object.assign(Object.create(yield* Clock.Clock), { monotonicTimeNanosUnsafe: () => 0n })
      const result = yield* Effect.provideService(unlessAbandoned(Effect.as(work(50), "done")), Clock.Clock, frozen)
      assert.strictEqual(result, "done")
    }))
})
