/** An instance that starts between a runner's crash and the standby's takeover. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Job, type LockBackend } from "effect-lock"
import { TestClock } from "effect/testing"
import { instances } from "./instances.ts"

const distant = (memory: LockBackend["Service"]): Partial<LockBackend["Service"]> => ({
  tryAcquire: (request) => Effect.delay(memory.tryAcquire(request), 100),
  inspect: (request) => Effect.delay(memory.inspect(request), 100)
})

const crash = Effect.fnUntraced(function*({ hasStandby, ttl }: { readonly hasStandby: boolean; readonly ttl: number }) {
  const { begin, begun, linesWith } = yield* instances
  const options = { schedule: Job.every("20 seconds"), ttl, catchUp: 0 }
  const runner = yield* begin("runner", Effect.never, options)
  yield* Effect.addFinalizer(() => runner.awake.open)
  if (hasStandby) yield* begin("standby", Effect.void, options, distant)
  yield* TestClock.adjust(20_500)
  yield* runner.awake.close
  yield* TestClock.adjust(ttl - 490)
  yield* begin("newcomer", Effect.void, options)
  yield* TestClock.adjust("10 seconds")
  return { runners: begun().map((run) => run.split(" ")[0]), misses: linesWith("miss").length }
})

describe("an instance without catchUp that starts just after a crashed run's lease has expired", () => {
  // Each ttl ends in another phase of the standby's polls.
  it.effect.each(Array.from({ length: 15 }, (_, step) => 6000 + 100 * step))(
    "reports no missed tick while a distant standby takes over, with a ttl of %d ms",
    (ttl) =>
      Effect.map(
        crash({ hasStandby: true, ttl }),
        (seen) => assert.deepStrictEqual(seen, { runners: ["runner", "standby"], misses: 0 })
      )
  )

  it.effect("reports the missed tick if there is no standby", () =>
    Effect.map(
      crash({ hasStandby: false, ttl: 6000 }),
      (seen) => assert.deepStrictEqual(seen, { runners: ["runner"], misses: 1 })
    ))
})
