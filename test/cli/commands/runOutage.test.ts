/** The rules of `run --outage-budget`, in virtual time. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Fiber, identity, Logger } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { acquireThroughOutage, outagePolicyOf } from "../../../src/cli/commands/runOutage.ts"
import { immediately } from "../../support/immediately.ts"
import { unreachable } from "../../support/stubBackend.ts"

describe("run --outage-budget", () => {
  it.effect("a budget above half of the cooldown is rejected", () =>
    Effect.gen(function*() {
      yield* outagePolicyOf({ wait: 0, outageBudget: 30_000, atLeastFor: 60_000 })
      const { code, text } = yield* Effect.flip(outagePolicyOf({ wait: 0, outageBudget: 30_001, atLeastFor: 60_000 }))
      assert.strictEqual(code, 64)
      assert.include(text, "at most 30s")
    }))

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
