/** The verdicts of `keepsLock`, on scripted workers whose waiter takes the lock before its release. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber } from "effect"
import { TestClock } from "effect/testing"
import { keepsLock, type Named } from "./scenarios.ts"

const scripted = (name: string, answers: Readonly<Record<string, string>>): Named => ({
  name,
  kill: Effect.void,
  send: (command, request) => Effect.succeed((command === "take" ? request : answers[command] ?? []) as never)
})

const takeover = Effect.fnUntraced(function*(stateAtTakeover: string, reason: string) {
  const holder = scripted("old", { state: stateAtTakeover, give: "Lost", lost: reason })
  const running = yield* Effect.forkScoped(keepsLock({ url: "", ttl: 10_000 }, holder, scripted("new", {})))
  yield* TestClock.adjust("1 hour")
  const { complaints, first } = yield* Fiber.join(running)
  return { verdicts: [...complaints.join().match(/two holders|overloaded|Gone/g) ?? []], ttl: first.ttl }
})

describe("a takeover in a scenario with two versions", () => {
  it.effect.each(["Held", "InJeopardy"])(
    "a lease that is %s shows two holders, even if it expires later",
    (state) =>
      Effect.gen(function*() {
        assert.deepStrictEqual(yield* takeover(state, "Expired"), { verdicts: ["two holders"], ttl: 10_000 })
      })
  )

  it.effect("a lease that had expired is retried with a longer ttl, and then reported as overload", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* takeover("Lost", "Expired"), { verdicts: ["overloaded"], ttl: 40_000 })
    }))

  it.effect("a lease that was removed fails the scenario at once", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* takeover("Lost", "Gone"), { verdicts: ["Gone"], ttl: 10_000 })
    }))
})
