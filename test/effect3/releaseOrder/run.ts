/** Runs one program of the grid under fake timers, while a rival on a second backend waits for its lock. */
import type { Exit } from "effect"
import { vi } from "vitest"
import type { Lease } from "../../../src/index.ts"
import { type Ending, type Holder, type Place, type Step, type Work, workMillis } from "./grid.ts"
import type { Package } from "./packages.ts"

export type Event = "work began" | "work stopped" | "rival acquired"

export interface History {
  readonly events: ReadonlyArray<Event>
  /** `"success"`, `"interruption"`, the program's errors, or `"running"`. */
  readonly outcome: string
}

const endingMillis = 1000
const cleanUpMillis = 300
/** Far below the ttl, so the rival gets only a lock that was released. */
const observedMillis = 6000

export const run = async (version: Package, holder: Holder, place: Place, ending: Ending): Promise<History> => {
  const { Effect, Fiber, forkDaemon, Layer, Lock, Memory, Scope } = version
  const events: Array<Event> = []
  let outcome = "running"
  const main = Effect.gen(function*() {
    const memory = Memory.layer()
    const backendScope = yield* Scope.make()
    const here = Effect.provide(yield* Layer.buildWithScope(Layer.fresh(memory), backendScope))
    const elsewhere = Effect.provide(yield* Layer.build(Layer.fresh(memory)))

    const fiber = yield* forkDaemon(here(programOf(version, { ending, events, holder, place })))
    fiber.addObserver((exit) => outcome = outcomeOf(version, exit))
    const rival = Lock.guard(Effect.sync(() => events.push("rival acquired")), "k")
    yield* forkDaemon(elsewhere(Effect.delay(rival, endingMillis / 2)))

    const slept = yield* Effect.exit(Effect.sleep(endingMillis))
    if (ending === "interruption") yield* Fiber.interrupt(fiber)
    if (ending === "closed backend") yield* Scope.close(backendScope, slept)
    if (ending === "break") {
      yield* elsewhere(Effect.flatMap(Lock.inspect("k"), ([held]) => Lock.break("k", held!.ownerId)))
    }
    return yield* Effect.never
  })

  // Effect 3's test clock takes milliseconds for each sleep, which is too slow for thousands of programs.
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setImmediate", "clearImmediate", "Date"] })
  // Effect has kept a reference to `process.hrtime`, so it would not see Vitest's replacement.
  const realNanos = process.hrtime.bigint
  const start = Date.now()
  process.hrtime.bigint = () => BigInt(Date.now() - start) * 1_000_000n
  try {
    const failure = Effect.runPromise(Effect.provide(Effect.scoped(main), version.withoutLogs))
    await Promise.race([failure, vi.advanceTimersByTimeAsync(observedMillis)])
    return { events, outcome }
  } finally {
    // This discards the fake timers, and with them the fibers, even those of a program that hangs.
    vi.useRealTimers()
    process.hrtime.bigint = realNanos
  }
}

interface Plan {
  readonly holder: Holder
  readonly place: Place
  readonly ending: Ending
  readonly events: Array<Event>
}

const programOf = (version: Package, { ending, events, holder, place }: Plan): Step => {
  const { Deferred, Effect, Lock } = version
  return Effect.flatMap(Deferred.make<Step<Lease>>(), (held) => {
    const options = { renewEvery: endingMillis, maxHold: ending === "maxHold" ? endingMillis : undefined }
    const otherLock = ending === "another lock's loss" ? Lock.withLock("j", { maxHold: endingMillis }) : Effect.void
    const lock = Effect.flatMap(Lock.withLock("k", options), (lease) => Deferred.succeed(held, Effect.succeed(lease)))
    const leaseOfGuard = Effect.suspend(() => Effect.flatMap(Lock.current("k"), (lease) => Effect.fromOption(lease)))
    const { before = Effect.void, body } = place({
      ...workOf(version, Deferred.await(held), events),
      lease: Effect.flatten(Deferred.await(held))
    })
    return holder({
      before,
      acquire: Effect.andThen(otherLock, lock),
      options,
      announce: Deferred.succeed(held, leaseOfGuard),
      body: Effect.all([Deferred.await(held), body, ending === "failure" ? Effect.fail("failure") : Effect.void])
    })
  })
}

const workOf = ({ Effect, Lock }: Package, awaitLock: Step, events: Array<Event>): Omit<Work, "lease"> => {
  const begin = Effect.sync(() => events.push("work began"))
  const cleanUp = Effect.delay(Effect.sync(() => void events.push("work stopped")), cleanUpMillis)
  const lasting = (wait: Step) => Effect.andThen(awaitLock, Effect.acquireUseRelease(begin, () => wait, () => cleanUp))
  return {
    brief: lasting(Effect.void),
    finite: lasting(Effect.sleep(workMillis)),
    endless: lasting(Effect.never),
    promise: Lock.tryPromise(async (signal) => {
      events.push("work began")
      await new Promise((resolve) => {
        setTimeout(resolve, workMillis)
        signal.addEventListener("abort", resolve)
      })
      await new Promise((resolve) => setTimeout(resolve, cleanUpMillis))
      events.push("work stopped")
    })
  }
}

const outcomeOf = ({ errorsOf, hasDefect }: Package, exit: Exit.Exit<unknown, unknown>): string => {
  if (exit._tag === "Success") return "success"
  if (hasDefect(exit.cause)) return "defect"
  return [...new Set(errorsOf(exit.cause).map((error) => Object(error)._tag ?? error))].join(" and ") || "interruption"
}
