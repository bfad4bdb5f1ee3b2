import { assert, describe, it } from "@effect/vitest"
import { Cause, Clock, Effect, Exit } from "effect"
import { inTime, until } from "./until.ts"

describe("until", () => {
  it.effect("keeps polling under the test clock, and does not advance it", () =>
    Effect.gen(function*() {
      let polls = 0
      yield* until("the 22nd poll", () => ++polls === 22)
      assert.deepStrictEqual([polls, yield* Clock.currentTimeMillis], [22, 0])
    }))

  it.effect("returns the first value that is accepted", () =>
    Effect.gen(function*() {
      let polls = 0
      assert.strictEqual(yield* until("more than two", Effect.sync(() => ++polls), (count) => count > 2), 3)
    }))

  it.effect("names what it has waited for and the last value when it gives up", () =>
    Effect.gen(function*() {
      const exit = yield* Effect.exit(until("a holder", Effect.succeed({ token: 7n }), () => false, { within: 0 }))
      assert(Exit.isFailure(exit))
      assert.include(Cause.pretty(exit.cause), "a holder. The last value: { token: 7n }")
    }))
})

describe("inTime", () => {
  it.effect("leaves its effect on the test clock", () =>
    Effect.map(inTime("the time", Clock.currentTimeMillis), (now) => assert.strictEqual(now, 0)))
})
