/**
 * Short scenarios for the features that are built on locks. `mutants.ts` has a mutant for each.
 */
import { Effect, type Fiber, Option, type Scope } from "effect"
import type * as Package from "effect-lock"
import type * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../../../support/immediately.ts"

export type Sources = typeof Package & { readonly Memory: typeof Memory }

/** Processes that share a store, each of whose attempts takes a moment, and how many attempts there were. */
const processes = ({ LockBackend, Memory }: Sources, count: number) =>
  Effect.gen(function*() {
    const store = Memory.makeStoreUnsafe()
    const sent = { attempts: 0 }
    const all = yield* Effect.forEach(Array.from({ length: count }), () =>
      Effect.gen(function*() {
        const real = yield* Memory.make({ store })
        const backend = yield* LockBackend.make({
          ...real,
          tryAcquire: (request) =>
            Effect.suspend(() => {
              sent.attempts++
              return Effect.tap(real.tryAcquire(request), () => Effect.repeat(Effect.yieldNow, { times: 5 }))
            })
        })
        return Effect.provideService(LockBackend, backend)
      }))
    return { all, sent }
  })

/** Whether these have ended after a minute, which passes in small steps: leases are renewed meanwhile. */
const ended = (fibers: ReadonlyArray<Fiber.Fiber<unknown, unknown>>) =>
  Effect.map(
    Effect.repeat(TestClock.adjust("1 second"), { times: 60 }),
    () => fibers.every((fiber) => fiber.pollUnsafe() !== undefined)
  )

interface Scenario {
  /** Returns whether the scenario has passed. */
  readonly play: (sources: Sources) => Effect.Effect<boolean, unknown, Scope.Scope>
}

export const scenarios = {
  "Leader.run ends if its work loses another lock": {
    play: (sources) =>
      Effect.gen(function*() {
        const { Leader, Lock } = sources
        const { all: [on] } = yield* processes(sources, 1)
        const work = Lock.guard(Effect.never, "inner", { ttl: "9 seconds" })
        const running = yield* Effect.forkChild(on!(Leader.run("k", () => work)), immediately)
        yield* Effect.repeat(TestClock.adjust("100 millis"), { times: 30 })
        const [holder] = yield* on!(Lock.inspect("inner"))
        yield* on!(Lock.break("inner", holder!.ownerId, { now: true }))
        return yield* ended([running])
      })
  },
  "only one of two processes computes a flight's value": {
    play: (sources) =>
      Effect.gen(function*() {
        const { all } = yield* processes(sources, 2)
        const cache = new Map<string, number>()
        let computed = 0
        const callers = yield* Effect.forEach(all, (on, index) =>
          Effect.flatMap(
            on(sources.Flight.make({
              // The second one hears of its miss only when the lock is free again.
              read: (key) => Effect.as(Effect.sleep(2000 * index), Option.fromUndefinedOr(cache.get(key))),
              compute: () => Effect.delay(Effect.sync(() => ++computed), "1 second"),
              write: (key, value) => Effect.sync(() => cache.set(key, value))
            })),
            (flight) => Effect.forkChild(flight.get("k"), immediately)
          ))
        return (yield* ended(callers)) && computed === 1
      })
  },
  "callers that need the same locks in different orders do not deadlock": {
    play: (sources) =>
      Effect.gen(function*() {
        const { all: [a, b, rival] } = yield* processes(sources, 3)
        const { guard, guardAll } = sources.Lock
        // A call asks for all of its keys at once, so only a held key in the middle makes it keep just the first.
        return yield* ended([
          yield* Effect.forkChild(rival!(guard(Effect.sleep("10 seconds"), "y")), immediately),
          yield* Effect.forkChild(a!(guardAll(Effect.void, ["x", "y", "z"])), immediately),
          yield* Effect.forkChild(b!(guardAll(Effect.void, ["z", "y", "x"])), immediately)
        ])
      })
  },
  "a caller that would wait for itself ends instead of hanging": {
    play: (sources) =>
      Effect.gen(function*() {
        const { all: [on] } = yield* processes(sources, 1)
        const { guard } = sources.Lock
        return yield* ended([yield* Effect.forkChild(on!(guard(guard(Effect.void, "k"), "k")), immediately)])
      })
  },
  "a second caller in the holder's process sends no attempt": {
    play: (sources) =>
      Effect.gen(function*() {
        const { all: [on], sent } = yield* processes(sources, 1)
        yield* Effect.forkChild(on!(sources.Lock.guard(Effect.never, "k")), immediately)
        yield* Effect.forkChild(on!(sources.Lock.guard(Effect.never, "k")), immediately)
        yield* ended([])
        return sent.attempts === 1
      })
  }
} satisfies Record<string, Scenario>
