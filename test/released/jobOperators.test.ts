/**
 * An operator of one version pauses, stops and reruns a job whose machines have another. Both share locks in memory, in
 * virtual time. `jobRecords.ts` has what a machine makes of a pause or a stop that it finds at its start.
 */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Logger, Schedule } from "effect"
import * as Present from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { createRequire } from "node:module"
import * as path from "node:path"
import { immediately } from "../support/immediately.ts"
import { latest } from "../support/released/versions.ts"

const minute = 60_000
const hourly = Schedule.cron("0 * * * *", "UTC")
const options = { atMostFor: "1 hour", atLeastFor: "6 minutes" } as const

const passUntil = (minutes: number) =>
  Effect.repeat(Effect.andThen(TestClock.adjust("10 seconds"), Clock.currentTimeMillis), {
    until: (now) => now >= minutes * minute
  })

const [oldVersion, folder] = latest
const Released: typeof Present = createRequire(path.join(folder, "package.json"))("effect-lock")
const pairs = [
  { title: `the machines of ${oldVersion} beside an operator of this version`, Machine: Released, Operator: Present },
  { title: `the machines of this version beside an operator of ${oldVersion}`, Machine: Present, Operator: Released }
]

for (const { Machine, Operator, title } of pairs) {
  /** Two machines with an hourly job that takes five minutes. `events` has times in minutes. */
  const fleet = Effect.gen(function*() {
    const { Job, LockBackend } = Machine
    const store = Memory.makeStoreUnsafe()
    const events: Array<string> = []
    // After sleeps with jitter, floating-point error can leave the test clock just short of a whole millisecond.
    const note = (what: string) =>
      Effect.map(Clock.currentTimeMillis, (now) => events.push(`${what} ${Math.floor(Math.round(now) / minute)}`))
    const work = Effect.onInterrupt(
      Effect.all([note("starts"), Effect.sleep("5 minutes"), note("ends")]),
      () => note("is interrupted")
    )
    yield* passUntil(1)
    for (let machines = 0; machines < 2; machines++) {
      const backend = yield* LockBackend.make(yield* Memory.make({ store }))
      const job = Effect.provideService(Job.schedule(work, "k", hourly, options), LockBackend, backend)
      yield* Effect.forkScoped(job, immediately)
    }
    const operator = Effect.provideService(
      Operator.LockBackend,
      yield* Operator.LockBackend.make(yield* Memory.make({ store }))
    )
    const start = <A, E>(request: Effect.Effect<A, E, Present.LockBackend>) =>
      Effect.forkChild(operator(request), immediately)
    yield* passUntil(61)
    return { events, start }
  })
  const quiet = Effect.provide(Logger.layer([]))

  describe(title, () => {
    it.effect("finish their run, skip the ticks of a pause, and run again after its end", () =>
      Effect.gen(function*() {
        const { events, start } = yield* fleet
        const pausing = yield* start(Operator.Job.pause("k", "1 day"))
        yield* passUntil(190)
        const resuming = yield* start(Operator.Job.resume("k"))
        yield* passUntil(250)
        assert.deepStrictEqual([yield* Fiber.join(pausing), yield* Fiber.join(resuming)], ["Paused", "Resumed"])
        assert.deepStrictEqual(events, ["starts 60", "ends 65", "starts 240", "ends 245"])
      }).pipe(quiet))

    it.effect("run a finished tick once more after a rerun", () =>
      Effect.gen(function*() {
        const { events, start } = yield* fleet
        yield* passUntil(70)
        const rerunning = yield* start(Operator.Job.rerun("k"))
        yield* passUntil(110)
        assert.strictEqual(yield* Fiber.join(rerunning), "Requested")
        assert.deepStrictEqual(events.map((event) => event.split(" ")[0]), ["starts", "ends", "starts", "ends"])
      }).pipe(quiet))

    it.effect("run the next tick after a stop that has closed the lock, as on etcd", () =>
      Effect.gen(function*() {
        const { events, start } = yield* fleet
        yield* start(Effect.scoped(Effect.gen(function*() {
          const backend = yield* Operator.LockBackend
          const cannotDrain = Operator.LockBackend.make({
            ...backend,
            capabilities: { ...backend.capabilities, drain: false }
          })
          yield* Effect.provideServiceEffect(Operator.Job.stopRun("k"), Operator.LockBackend, cannotDrain)
        })))
        yield* passUntil(130)
        assert.strictEqual(events[1], "is interrupted 61")
        assert.deepStrictEqual(events.slice(-2), ["starts 120", "ends 125"])
        assert.lengthOf(events, 4)
      }).pipe(quiet))

    it.effect("stop their run for good", () =>
      Effect.gen(function*() {
        const { events, start } = yield* fleet
        const stopping = yield* start(Operator.Job.stopRun("k"))
        yield* passUntil(130)
        assert.strictEqual(yield* Fiber.join(stopping), "Stopping")
        assert.deepStrictEqual(events, ["starts 60", "is interrupted 61", "starts 120", "ends 125"])
      }).pipe(quiet))
  })
}
