import { Cause, Effect, Exit, Fiber, Layer, Logger, type Scope, TestClock, TestContext } from "effect3"
import { expect, it } from "vitest"
import { Lock, type LockBackend, Once, Permits, withLock } from "../../effect3/src/index.ts"
import * as MemoryLock from "../../effect3/src/layers/Memory.ts"
import { nameOf } from "../support/supersede.ts"

type Program = Effect.Effect<unknown, unknown, LockBackend>

const newest = { supersede: true, ttl: "3 seconds" } as const
const lock = withLock("key", newest)
const outcome = (program: Program) =>
  Effect.map(Effect.exit(program), (exit) => Exit.isSuccess(exit) ? "completed" : nameOf(Cause.squash(exit.cause)))

/** Runs `program` in memory and on the test clock, and expects that nothing is logged. */
const run = async (program: Effect.Effect<void, unknown, LockBackend | Scope.Scope>) => {
  const lines: Array<string> = []
  const logger = Logger.replace(Logger.defaultLogger, Logger.make(({ message }) => lines.push(String(message))))
  const services = Layer.provideMerge(MemoryLock.layer(), Layer.merge(TestContext.TestContext, logger))
  await Effect.runPromise(Effect.provide(Effect.scoped(program), services))
  expect(lines).toEqual([])
}

const pass = (seconds: number) => Effect.repeatN(TestClock.adjust(100), 10 * seconds - 1)

/** Each program takes 8 seconds to stop, which is longer than its ttl. */
const programs: Record<string, (stop: Effect.Effect<void>) => Program> = {
  "a guard": (stop) => Lock.guard(Effect.ensuring(Effect.never, stop), "key", newest),
  "Lock.scoped": (stop) => Lock.scoped(Effect.andThen(lock, Effect.ensuring(Effect.never, stop))),
  "a plain scope": (stop) => Effect.scoped(Effect.andThen(lock, Effect.ensuring(Effect.never, stop))),
  "a plain scope's finalizer": (stop) =>
    Effect.scoped(lock.pipe(Effect.andThen(Effect.addFinalizer(() => stop)), Effect.andThen(Effect.never))),
  "Lock.stopOnLoss": (stop) =>
    Lock.stopOnLoss(Effect.scoped(Effect.andThen(lock, Effect.ensuring(Effect.never, stop)))),
  "a worker in a merged layer": (stop) => {
    const worker = Effect.andThen(lock, Effect.forkScoped(Effect.ensuring(Effect.never, stop)))
    return Layer.launch(Layer.merge(Layer.scopedDiscard(worker), Layer.effectDiscard(Effect.void)))
  }
}

it.each(Object.keys(programs))("a newer call runs once %s has stopped", (name) =>
  run(Effect.gen(function*() {
    let hasStopped = false
    const stop = Effect.map(Effect.sleep("8 seconds"), () => void (hasStopped = true))
    const old = yield* Effect.fork(outcome(programs[name]!(stop)))
    yield* pass(1)
    const next = yield* Effect.fork(Lock.guard(Effect.sync(() => hasStopped), "key", newest))
    yield* pass(7)
    expect(yield* Lock.health).toEqual({ held: 1, waiting: 1 })
    yield* pass(3)
    expect([yield* Fiber.join(old), yield* Fiber.join(next)]).toEqual(["LockLost(Superseded)", true])
  })))

it("frees the lock of stopped work although its scope stays open", () =>
  run(Effect.gen(function*() {
    yield* Effect.fork(Effect.scoped(Effect.andThen(Effect.ignore(Effect.andThen(lock, Effect.never)), Effect.never)))
    yield* pass(1)
    const next = yield* Effect.fork(Lock.guard(Effect.void, "key", newest))
    yield* pass(1)
    expect((yield* Fiber.poll(next))._tag).toBe("Some")
  })))

it("refuses a lower rank", () =>
  run(Effect.gen(function*() {
    yield* Lock.guard(Effect.void, "key", { supersede: { rank: 2 } })
    expect(yield* outcome(Lock.guard(Effect.void, "key", { supersede: { rank: 1 } }))).toBe("LockContended(Superseded)")
  })))

it("is refused where it can't work, also by the types", () =>
  run(Effect.gen(function*() {
    const calls: ReadonlyArray<Program> = [
      // @ts-expect-error several keys
      Lock.guardAll(Effect.void, ["a", "b"], { supersede: true }),
      // @ts-expect-error a read lock
      Lock.guardRead(Effect.void, "a", { supersede: true }),
      // @ts-expect-error a read lock
      Effect.scoped(Lock.withReadLock("a", { supersede: true })),
      // @ts-expect-error no wait
      Lock.guardIfAvailable(Effect.void, "a", { supersede: true }),
      // @ts-expect-error permits
      Permits.make("a", 2, { supersede: true }).withPermit(Effect.void),
      // @ts-expect-error a step that runs once
      Once.run("a", { done: Effect.succeedNone, work: () => Effect.void }, { supersede: true })
    ]
    for (const call of calls) expect(yield* outcome(call)).toBe("InvalidLockRequest(supersede)")
  })))
