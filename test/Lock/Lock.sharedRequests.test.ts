/** A burst that meets an outage, on a backend whose callers share requests. */
import { assert, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Logger } from "effect"
import { Lock } from "effect-lock"
import { TestClock } from "effect/testing"
import { backend, unreachable } from "../support/stubBackend.ts"

it.effect("a brief outage fails few attempts of a burst, and the others share requests after it", () =>
  Effect.gen(function*() {
    const failed = new Set<string>()
    const shared = new Set<string>()
    const { provide } = yield* backend((real) => ({
      connections: 4,
      sendsTogether: true,
      tryAcquire: (request) =>
        Effect.gen(function*() {
          const isDown = (yield* Clock.currentTimeMillis) < 400
          yield* Effect.sleep(40)
          if (isDown) failed.add(request.key)
          else if ("together" in request) shared.add(request.key)
          return yield* isDown ? Effect.fail(unreachable("acquire", request.key)) : real.tryAcquire(request)
        })
    }))
    const call = (_: unknown, nth: number) => Lock.guard(Effect.void, `k${nth}`, { wait: "1 minute" })
    const burst = yield* Effect.forkChild(provide(Effect.all(Array.from({ length: 250 }, call), { concurrency: 250 })))
    yield* TestClock.adjust("1 minute")
    yield* Fiber.join(burst)
    assert.isBelow(failed.size, 70)
    assert.isAbove(shared.size, 150)
  }).pipe(Effect.provide(Logger.layer([]))))
