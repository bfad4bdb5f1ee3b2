/** Redis's restart guard lasts longer than a frequent job's default `catchUp`, but must not cost it a tick. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Fiber, Option } from "effect"
import { Job, LockBackendError, Throttled } from "effect-lock"
import { TestClock } from "effect/testing"
import { withTrait } from "../../src/internal/common/errors/reasonTraits.ts"
import type { Service } from "../support/stubBackend.ts"
import { instances, type Options } from "./instances.ts"
import { network } from "./network.ts"
import { finished } from "./operators.ts"

/** Refuses the job's lock between two times in seconds, as after a restart that has lost writes. */
const guard = (from: number, to: number) => (real: Service): Partial<Service> => ({
  tryAcquire: (request) =>
    Effect.flatMap(Clock.currentTimeMillis, (now) => {
      if (request.key !== "k" || now < from * 1000 || now >= to * 1000) return real.tryAcquire(request)
      const retryAfter = Option.some(Duration.millis(to * 1000 - now))
      const reason = withTrait(
        new Throttled({ detail: "has lost writes", retryAfter, outcome: "none" }),
        "restartGuard"
      )
      return Effect.fail(new LockBackendError({ backend: "test", operation: "acquire", reason }))
    })
})

/** A job that is due at 60 s, 120 s and so on. `runs` has the tick of each run in seconds, and its kind. */
const everyMinute = Effect.gen(function*() {
  const all = yield* instances
  const runs: Array<string> = []
  const work = Effect.gen(function*() {
    const { due, kind } = yield* Job.tick
    runs.push(`${due.epochMilliseconds / 1000} ${kind}`)
    yield* Effect.sleep("3 seconds")
  })
  yield* TestClock.setTime(1000)
  const start = (replace: (real: Service) => Partial<Service>, options: Options = {}) =>
    all.begin("instance", work, { schedule: Job.every("1 minute"), ...options }, replace)
  return { all, runs, start }
})

describe("during a restart guard", () => {
  it.effect("a tick starts once, when the guard ends", () =>
    Effect.gen(function*() {
      const { all, runs, start } = yield* everyMinute
      yield* Effect.replicateEffect(start(guard(60, 92)), 3)
      yield* TestClock.setTime(130_000)
      assert.deepStrictEqual(runs, ["60 catchUp", "120 scheduled"])
      assert.isEmpty(all.linesWith("may have missed"))
    }))

  it.effect("a tick is not repeated after an instance without a guard has run it", () =>
    Effect.gen(function*() {
      const { all, runs, start } = yield* everyMinute
      yield* start(guard(60, 110))
      yield* start(network(({ second }) => second >= 60 && second < 65 ? "not sent" : "answered"))
      yield* TestClock.setTime(130_000)
      assert.deepStrictEqual(runs, ["60 scheduled", "120 scheduled"])
      assert.isEmpty(all.linesWith("may have missed"))
    }))

  it.effect.each<Options>([{}, { catchUp: 0 }])(
    "a standby takes over when the guard ends, with %j",
    (options) =>
      Effect.gen(function*() {
        const { runs, start } = yield* everyMinute
        const runner = yield* start(guard(62, 95), options)
        yield* start((real) => {
          const slow: Service["tryAcquire"] = (request) => Effect.delay(real.tryAcquire(request), 100)
          return guard(62, 95)({ ...real, tryAcquire: slow })
        }, options)
        yield* TestClock.setTime(62_500)
        yield* finished(yield* Effect.forkChild(Fiber.interrupt(runner.fiber)))
        yield* TestClock.setTime(115_000)
        assert.deepStrictEqual(runs, ["60 scheduled", "60 restart"])
      })
  )

  it.effect.each<[string, number, Options]>([
    ["the guard outlasts the next tick", 121, {}],
    ["catchUp is 0", 92, { catchUp: 0 }],
    ["ifCrashed is skip", 92, { ifCrashed: "skip" }]
  ])("a tick is reported as missed if %s", ([, to, options]) =>
    Effect.gen(function*() {
      const { all, runs, start } = yield* everyMinute
      yield* start(guard(60, to), options)
      yield* TestClock.setTime(130_000)
      assert.deepStrictEqual(runs, ["120 scheduled"])
      assert.lengthOf(all.linesWith("may have missed"), 1)
    }))
})
