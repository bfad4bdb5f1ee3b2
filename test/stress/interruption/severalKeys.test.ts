/** Interruption at every operation of a call for several keys that has to wait for one of them. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Scheduler } from "effect"
import { Lock, LockBackend, type LockOptions } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../../support/immediately.ts"
import { interruptAtEveryYield, locked, type Pace, type World } from "../../support/interruptions.ts"
import { sized } from "../../support/size.ts"
import { hold } from "../../support/stubBackend.ts"

type Call = Effect.Effect<unknown, unknown, LockBackend>

const keys = ["a", "b", "c"]
const options: LockOptions = { handOver: "250 millis", maxHold: "1 second" }
const paces = sized<ReadonlyArray<Pace>>({ whole: [[3, 1], [5, 6], [8, 1], [12, 6]], sample: [[12, 1]] })
const maxYields = 3000

const calls: Readonly<Record<string, Call>> = {
  guardAll: Lock.guardAll(Effect.yieldNow, keys, options),
  withLocks: Effect.scoped(Effect.andThen(Lock.withLocks(keys, options), Effect.yieldNow))
}

/** Yields until this process has one waiter, and holds `count` locks. */
const untilWaitingWith = (count: number) =>
  Effect.repeat(Effect.andThen(Effect.yieldNow, Lock.health), {
    until: ({ held, waiting }) => held === count && waiting === 1
  })

/** Forks a rival that does not yield at every step, which keeps the sweep short. */
const forkRival = (rival: Call) =>
  Effect.forkScoped(Effect.provideService(rival, Scheduler.MaxOpsBeforeYield, 2048), immediately)

/** Runs `call` while another process holds `b` until `delay` has ended. */
const besideHolder = (delay: Call) => (call: Call, { store }: World) =>
  Effect.scoped(Effect.gen(function*() {
    const other = yield* Memory.make({ store })
    const { release } = yield* Effect.acquireRelease(hold(other, "b", "other"), ({ release }) => Effect.orDie(release))
    yield* forkRival(Effect.andThen(delay, release))
    yield* call
  }))

const situations: Readonly<Record<string, (call: Call, world: World) => Call>> = {
  "another process holds one key": besideHolder(untilWaitingWith(1)),
  "it starts again after its maxHold": besideHolder(Effect.andThen(
    untilWaitingWith(1),
    Effect.repeat(Effect.andThen(TestClock.adjust("1 second"), Lock.health), { until: ({ held }) => held === 0 })
  )),
  "a key is handed over to it": (call) =>
    Effect.scoped(Effect.andThen(forkRival(Lock.guard(untilWaitingWith(2), "b", options)), call))
}

describe.each(Object.entries(calls))("an interrupted %s leaves nothing locked", (_, call) => {
  it.effect.each(Object.entries(situations))(
    "if %s",
    ([, situation]) =>
      Effect.forEach(paces, (pace) =>
        Effect.gen(function*() {
          const { interrupted, leaked } = yield* interruptAtEveryYield(
            (world) => Effect.provideService(situation(call, world), LockBackend, world.service),
            locked,
            undefined,
            { at: [pace], maxYields }
          )
          assert.strictEqual(leaked, 0)
          assert.isAbove(interrupted, 20)
          assert.isBelow(interrupted, maxYields, "the sweep must go on until the call ends by itself")
        }))
  )
})
