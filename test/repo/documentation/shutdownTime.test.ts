/** The time that the manual allows for a shutdown in an outage. */
import { assert, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Logger } from "effect"
import { Job, LockBackend, type LockBackendError } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../../support/immediately.ts"
import { read } from "../../support/pages/pages.ts"
import { unreachable } from "../../support/stubBackend.ts"

const allowedSeconds = Number(/(\d+) seconds for the release/.exec(read("docs/deploying.md"))?.[1])

// The slowest case is a request that fails just before its timeout, because the write of the job's record is retried.
it.effect.each([0, 1700, 4800, 60_000])(
  "a running job stops in time if each request fails after %d ms",
  (millis) =>
    Effect.gen(function*() {
      const real = yield* Memory.make()
      let isDown = false
      const failing =
        <Request, A>(send: (request: Request) => Effect.Effect<A, LockBackendError>) => (request: Request) =>
          isDown ? Effect.delay(Effect.fail(unreachable("release")), millis) : send(request)
      const backend = LockBackend.make({
        ...real,
        name: "a real server",
        tryAcquire: failing(real.tryAcquire),
        renew: failing(real.renew),
        release: failing(real.release),
        inspect: failing(real.inspect),
        break: failing(real.break!)
      })
      const work = Effect.andThen(Effect.sync(() => isDown = true), Effect.never)
      const job = yield* Job.schedule(work, "k", Job.every("1 minute"), { atMostFor: "1 hour" }).pipe(
        Effect.provide(Layer.merge(Layer.effect(LockBackend, backend), Logger.layer([]))),
        Effect.forkChild(immediately)
      )
      yield* TestClock.adjust("61 seconds")
      assert.isTrue(isDown)
      yield* Effect.forkChild(Fiber.interrupt(job), immediately)
      yield* TestClock.adjust(allowedSeconds * 1000)
      assert.isDefined(job.pollUnsafe())
    })
)
