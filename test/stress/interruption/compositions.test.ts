/**
 * The modules built on locks, interrupted at every operation: nothing may stay locked.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Option, Schedule, Scheduler } from "effect"
import { Flight, Job, Leader, Lock, LockBackend, Once, Permits } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../../support/immediately.ts"
import { interruptAtEveryYield, locked, type Pace, traces, type World } from "../../support/interruptions.ts"
import { sized } from "../../support/size.ts"

const paces: ReadonlyArray<Pace> = sized({
  whole: [1, 6].flatMap((steps) => [3, 4, 5, 6, 8, 12, 16, 24, 32, 48, 64].map((n) => [n, steps] as const)),
  sample: [[8, 1], [24, 6], [64, 1]]
})
/** More than any program yields, so that each is interrupted up to its end. */
const maxYields = 5000

const work = Effect.repeat(Effect.yieldNow, { times: 2 })

/** Done when `work` has been, as far as this process knows. */
const step = () => {
  let value: string | undefined
  return {
    done: Effect.sync(() => Option.fromUndefinedOr(value)),
    work: () => Effect.andThen(work, Effect.sync(() => value = "done"))
  }
}

const flight = Effect.suspend(() => {
  const cache = new Map<string, string>()
  return Flight.make({
    read: (key) => Effect.sync(() => Option.fromUndefinedOr(cache.get(key))),
    compute: () => Effect.as(work, "value"),
    write: (key, value) => Effect.andThen(work, Effect.sync(() => cache.set(key, value)))
  })
})

/** Becomes the leader, works, steps down, and reads its status. */
const leadAndStepDown = Effect.scoped(Effect.gen(function*() {
  const leader = yield* Leader.make("k", { away: "1 millis" })
  while ((yield* leader.status)._tag !== "Leader") yield* Effect.yieldNow
  yield* Effect.forkChild(Effect.exit(leader.whileLeader(Effect.never)), immediately)
  yield* leader.stepDown
  yield* leader.status
}))

const job = { atMostFor: "1 minute" } as const

const two = Permits.make("k", 2)
const threeOf = <A, E, R>(self: Effect.Effect<A, E, R>) => Effect.all([self, self, self], { concurrency: "unbounded" })

const programs: Readonly<Record<string, Effect.Effect<unknown, unknown, LockBackend>>> = {
  "Once.run": Effect.suspend(() => Once.run("k", step())),
  "Job.guard": Job.guard(work, "k", job),
  "Job.schedule": Job.schedule(work, "k", Schedule.recurs(2), { ...job, atLeastFor: 0 }),
  "Flight.get": Effect.scoped(Effect.flatMap(flight, ({ get }) => get("k"))),
  "Flight.invalidate": Effect.scoped(Effect.flatMap(flight, ({ invalidate }) => invalidate("k", work))),
  "Leader.run": Leader.run("k", () => work),
  "Leader.stepDown": leadAndStepDown,
  "withLocks": Effect.scoped(Effect.andThen(Lock.withLocks(["b", "c", "a"]), work)),
  "guardAll": Lock.guardAll(work, ["b", "c", "a"]),
  "withLockOfAny": Effect.scoped(Effect.andThen(Lock.withLockOfAny(["a", "b", "c"]), work)),
  "withPermits": two.withPermits(2)(work),
  "withPermitsIfAvailable, three at once": threeOf(two.withPermitsIfAvailable(1)(work)),
  "takeScoped": Effect.scoped(Effect.andThen(two.takeScoped(1), work)),
  "permits that pass from caller to caller": threeOf(Permits.make("k", 1, { handOver: "1 second" }).withPermit(work)),
  "readers and a writer": Effect.all(
    [Lock.guardRead(work, "k"), Lock.guard(work, "k"), Effect.scoped(Lock.withReadLock("k"))],
    { concurrency: "unbounded" }
  )
}

describe("interruption at every operation of the modules built on locks", () => {
  for (const [name, program] of Object.entries(programs)) {
    it.live(`nothing stays locked after an interruption of ${name}`, () =>
      Effect.gen(function*() {
        const { interrupted, leaked } = yield* interruptAtEveryYield(
          ({ service }) => Effect.provideService(program, LockBackend, service),
          locked,
          undefined,
          { at: paces, maxYields }
        )
        assert.strictEqual(leaked, 0)
        assert.isAtLeast(interrupted, 10 * paces.length)
      }))
  }

  it.effect("nothing stays locked after an interruption of a cron job, its standby or its takeover", () =>
    Effect.gen(function*() {
      const hourly = Schedule.cron("0 * * * *", "UTC")
      const scheduled = Job.schedule(Effect.andThen(work, Effect.sleep("1 minute")), "k", hourly, job)
      const both = ({ service, store }: World) =>
        Effect.gen(function*() {
          const other = yield* Memory.make({ store })
          const first = yield* Effect.forkChild(scheduled)
          yield* Effect.forkChild(Effect.provideService(scheduled, LockBackend, other))
          yield* TestClock.adjust("1 hour")
          yield* TestClock.adjust("30 seconds")
          yield* Fiber.interrupt(first)
          yield* TestClock.adjust("1 minute")
        }).pipe(Effect.provideService(LockBackend, service), Effect.scoped)
      const hasLeftovers = (world: World) => {
        const grants = [...world.store.spaces.values()].flatMap(({ grants }) => [...grants.values()])
        return grants.some(({ ownerId }) => !ownerId.startsWith("closed:")) || traces(world).some((count) => count > 0)
      }
      const at = sized({ whole: paces.filter((_, index) => index % 2 === 1), sample: paces.slice(0, 1) })
      const { interrupted, leaked } = yield* interruptAtEveryYield(both, hasLeftovers, undefined, { at, maxYields })
      assert.strictEqual(leaked, 0)
      assert.isAtLeast(interrupted, 10 * at.length)
    }))

  it.live("a second caller gets the value of a flight whose first caller is interrupted", () =>
    Effect.gen(function*() {
      const both = ({ service }: World) =>
        Effect.scoped(Effect.gen(function*() {
          const { get } = yield* flight
          const first = yield* Effect.forkChild(get("k"), immediately)
          const second = yield* Effect.forkChild(
            Effect.provideService(get("k"), Scheduler.MaxOpsBeforeYield, 2048),
            immediately
          )
          yield* work
          yield* Fiber.interrupt(first)
          assert.strictEqual(yield* Fiber.join(second), "value")
        })).pipe(Effect.provideService(LockBackend, service))
      const { leaked } = yield* interruptAtEveryYield(both, locked, undefined, { at: paces, maxYields })
      assert.strictEqual(leaked, 0)
    }))
})
