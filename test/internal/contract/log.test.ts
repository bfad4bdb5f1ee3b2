/** A logger that throws loses its lines, and nothing else. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Logger, References, Schedule } from "effect"
import { Job, Leader, Lock, type LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { Warned } from "../../../src/internal/contract/optionWarnings.ts"
import { immediately } from "../../support/immediately.ts"
import { backend, unreachable } from "../../support/stubBackend.ts"

/** A logger for all levels, which throws while its disk `isFull`. */
const makeDisk = () => {
  const disk = { isFull: true, dropped: 0, written: 0 }
  const logger = Logger.make(() => {
    if (!disk.isFull) return void disk.written++
    disk.dropped++
    throw new Error("ENOSPC")
  })
  const logging = Layer.mergeAll(
    Logger.layer([logger]),
    Layer.succeed(References.MinimumLogLevel, "All"),
    Layer.succeed(Warned, new Set<string>())
  )
  return { disk, logging }
}

type Repeat = (work: Effect.Effect<void, string>) => Layer.Layer<never, unknown, LockBackend>

const repeats: Record<string, Repeat> = {
  "Job.layer": Job.layer("k", Job.every("10 seconds"), { atMostFor: "5 seconds" }),
  "Job.layer on a relative schedule": Job.layer("k", Schedule.spaced("10 seconds"), { atMostFor: "5 seconds" }),
  "Leader.layer": (work) => Leader.layer("k", () => Effect.delay(work, "2 seconds"))
}

describe("a logger that keeps throwing", () => {
  it.effect.each(Object.entries(repeats))("does not end %s", ([, repeat]) =>
    Effect.gen(function*() {
      const { disk, logging } = makeDisk()
      let runs = 0
      const work = Effect.andThen(Effect.sync(() => runs++), Effect.fail("a failed run"))
      yield* Layer.build(repeat(work).pipe(Layer.provide(Memory.layer()), Layer.provide(logging)))
      yield* TestClock.adjust("1 minute")
      assert.isAbove(disk.dropped, 1)
      assert.isAbove(runs, 1)
      disk.isFull = false
      runs = 0
      yield* TestClock.adjust("2 minutes")
      assert.isAbove(runs, 0)
      assert.isAbove(disk.written, 0)
    }))

  it.effect("does not end the retries of a renewal or of a release", () => {
    const { disk, logging } = makeDisk()
    return Effect.provide(
      Effect.gen(function*() {
        let isDown = false
        const { holder, provide } = yield* backend((real) => ({
          renew: (request) => isDown ? Effect.fail(unreachable("renew")) : real.renew(request),
          release: (request) => isDown ? Effect.fail(unreachable("release")) : real.release(request)
        }))
        const outageFor = Effect.fnUntraced(function*(seconds: number) {
          isDown = true
          yield* TestClock.adjust(seconds * 1000)
          isDown = false
        })
        const guard = Lock.guard(Effect.sleep("100 seconds"), "k", { ttl: "60 seconds" })
        const fiber = yield* Effect.forkChild(provide(guard), immediately)
        yield* outageFor(35)
        yield* TestClock.adjust("64 seconds")
        yield* outageFor(15)
        yield* TestClock.adjust("5 seconds")
        yield* Fiber.join(fiber)
        assert.isUndefined(yield* holder("k"))
        assert.isAbove(disk.dropped, 0)
      }),
      logging
    )
  })

  it.effect("does not fail a layer that warns of an option", () =>
    Effect.gen(function*() {
      const { disk, logging } = makeDisk()
      const layer = Layer.provide(Memory.layer({ nameSpace: "billing" } as {}), logging)
      yield* Effect.provide(Lock.guard(Effect.void, "k"), layer)
      assert.isAbove(disk.dropped, 0)
    }))
})
