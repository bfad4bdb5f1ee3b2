/** The rules of `run --outage-budget`, in virtual time. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Fiber, identity, Logger } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { acquireThroughOutage, outagePolicyOf, withOutageAdvice } from "../../../src/cli/commands/runOutage.ts"
import { durationOf } from "../../../src/urls/parsing/optionValues.ts"
import { immediately } from "../../support/immediately.ts"
import { read } from "../../support/pages/pages.ts"
import { unreachable } from "../../support/stubBackend.ts"

describe("run --outage-budget", () => {
  it.effect("a budget above half of the cooldown is rejected", () =>
    Effect.gen(function*() {
      yield* outagePolicyOf({ wait: 0, outageBudget: 30_000, atLeastFor: 60_000 })
      const { code, text } = yield* Effect.flip(outagePolicyOf({ wait: 0, outageBudget: 30_001, atLeastFor: 60_000 }))
      assert.strictEqual(code, 64)
      assert.include(text, "at most 30s")
    }))

  it.each([0, 300_000])("the advice to retry names the ttl only with a cooldown: %d ms", (atLeastFor) => {
    const { message } = withOutageAdvice(unreachable("acquire"), { wait: 0, outageBudget: undefined, atLeastFor })
    assert.include(message, "add --outage-budget 30s")
    assert.strictEqual(message.includes("--ttl higher than that budget plus the clock skew"), atLeastFor > 0)
  })

  it("the lease of the manual's cron line outlasts its retries", () => {
    const [line] = /^0 2 .*/m.exec(read("docs/cli.md"))!
    const words = line.split(" ")
    const millisOf = (flag: string) => Duration.toMillis(durationOf(words[words.indexOf(flag) + 1]!)!)
    assert.include(words, "--ttl")
    assert.isAbove(millisOf("--ttl"), millisOf("--outage-budget"))
  })

  it.effect.each([
    { wait: 0, releasesFailUntil: 20_000, expected: "ran" },
    { wait: 0, releasesFailUntil: 90_000, expected: "LockBackendError" },
    // A waiter retries under the same owner id, so it needs no release.
    { wait: 20_000, releasesFailUntil: 90_000, expected: "ran" }
  ])(
    "the lock of an unanswered attempt does not count as another machine's run: %j",
    ({ expected, releasesFailUntil, wait }) =>
      Effect.gen(function*() {
        const real = yield* Memory.make()
        let attempts = 0
        const backend = yield* LockBackend.make({
          ...real,
          tryAcquire: (request) =>
            Effect.filterOrFail(real.tryAcquire(request), () => ++attempts > 1, () => unreachable("acquire")),
          release: (request) =>
            Effect.flatMap(
              Clock.currentTimeMillis,
              (now) => now < releasesFailUntil ? Effect.fail(unreachable("release")) : real.release(request)
            )
        })
        const policy = yield* outagePolicyOf({ wait, outageBudget: 30_000, atLeastFor: 300_000 })
        const acquisition = Lock.guard(Effect.succeed("ran"), "k", { wait, ttl: "5 minutes" })
        const fiber = yield* acquireThroughOutage("k", acquisition, policy, identity).pipe(
          Effect.catch((error) => Effect.succeed(error._tag)),
          Effect.provideService(LockBackend, backend),
          Effect.provide(Logger.layer([])),
          Effect.forkChild(immediately)
        )
        yield* TestClock.adjust("2 minutes")
        assert.strictEqual(yield* Fiber.join(fiber), expected)
      })
  )
})
