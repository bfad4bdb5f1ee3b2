/** What a process with many jobs and leaders logs in an outage, and while it stands by. */
import { assert, it } from "@effect/vitest"
import { Effect, ErrorReporter, Exit, Layer, Logger, References, Scope } from "effect"
import { Job, Leader, Lock, LockBackend, LockBackendError, Unreachable } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"

/** A process with its own backend, whose server can go `down`. */
const processOn = Effect.fnUntraced(function*(store = Memory.makeStoreUnsafe()) {
  const lines: Array<string> = []
  const reported: Array<string> = []
  const server = { isDown: false }
  const logger = Logger.make(({ logLevel, message }) => void lines.push(`${logLevel}: ${String(message)}`))
  const reporter = ErrorReporter.make(({ fiber }) => {
    reported.push(String(fiber.getRef(References.CurrentLogAnnotations)["effect_lock.key"]))
  })
  const unlessDown =
    <Request, A>(send: (request: Request) => Effect.Effect<A, LockBackendError>) => (request: Request) =>
      Effect.suspend(() => {
        const reason = new Unreachable({ detail: "connection refused", outcome: "none" })
        return server.isDown
          ? Effect.fail(new LockBackendError({ backend: "test", operation: "acquire", reason }))
          : send(request)
      })
  const backend = Effect.flatMap(Memory.make({ store }), (real) =>
    LockBackend.make({
      ...real,
      tryAcquire: unlessDown(real.tryAcquire),
      renew: unlessDown(real.renew),
      release: unlessDown(real.release),
      inspect: unlessDown(real.inspect),
      break: unlessDown(real.break!)
    }))
  const scope = yield* Effect.acquireRelease(Scope.make(), Scope.close)
  const services = yield* Layer.buildWithScope(
    Layer.provideMerge(Layer.effect(LockBackend, backend), [Logger.layer([logger]), ErrorReporter.layer([reporter])]),
    scope
  )
  const start = (layer: Layer.Layer<never, unknown, LockBackend>) =>
    Effect.provideContext(Layer.buildWithScope(layer, scope), services)
  const outageFor = Effect.fnUntraced(function*(minutes: number) {
    server.isDown = true
    yield* TestClock.adjust(minutes * 60_000)
    server.isDown = false
  })
  return { lines, outageFor, reported, services, start, stop: Scope.close(scope, Exit.void) }
})

const keysOf = (prefix: string, count: number) => Array.from({ length: count }, (_, index) => `${prefix}${index}`)

const job = (key: string, work: Effect.Effect<unknown, unknown> = Effect.void) =>
  Job.layer(work, key, Job.every("1 minute"), { atMostFor: "50 seconds" })
const leader = (key: string) => Leader.layer(key, () => Effect.never)

/** Starts `count` jobs and as many leaders, and passes the first tick. */
const busyProcess = Effect.fnUntraced(function*(count: number, work?: Effect.Effect<unknown, unknown>) {
  const process = yield* processOn()
  const [jobs, leaders] = [keysOf("job", count), keysOf("leader", count)]
  yield* Effect.forEach([...jobs.map((key) => job(key, work)), ...leaders.map(leader)], process.start)
  yield* TestClock.adjust("70 seconds")
  const unnamed = (keys: ReadonlyArray<string>, words: string) =>
    keys.filter((key) => !process.lines.some((line) => line.includes(words) && line.includes(`"${key}"`)))
  return { ...process, jobs, leaders, unnamed }
})

it.effect("an outage gives a few lines, which name each job that misses a tick and each lost lease", () =>
  Effect.gen(function*() {
    const { jobs, leaders, lines, outageFor, reported, unnamed } = yield* busyProcess(12)
    yield* outageFor(4)
    yield* TestClock.adjust("4 minutes")
    assert.isAtMost(lines.length, 12, lines.join("\n"))
    assert.isEmpty(unnamed(jobs, "its tick of"))
    assert.isEmpty(unnamed(leaders, "was lost"))
    assert.include(lines.join(), `"job11" (1970-01-01T00:02:00.000Z)`)
    assert.lengthOf(lines.filter((line) => line.startsWith("Error")), 1)
    assert.sameMembers([...new Set(reported)], jobs)

    // The next outage is logged like the first.
    lines.length = 0
    yield* outageFor(1)
    assert.lengthOf(lines.filter((line) => line.includes("in jeopardy")), 3)
  }))

it.effect("a long outage gives ever fewer lines", () =>
  Effect.gen(function*() {
    const { lines, outageFor } = yield* busyProcess(3)
    yield* outageFor(14)
    // The first error, and the summaries after 1, 3 and 7 minutes.
    assert.lengthOf(lines.filter((line) => line.includes("its tick of")), 4)
  }))

it.effect("a shutdown logs the pending summary", () =>
  Effect.gen(function*() {
    const { leaders, outageFor, stop, unnamed } = yield* busyProcess(5)
    yield* outageFor(0.6)
    assert.isNotEmpty(unnamed(leaders, "was lost"))
    yield* stop
    assert.isEmpty(unnamed(leaders, "was lost"))
  }))

it.effect("a process with one job and one leader logs each missed tick", () =>
  Effect.gen(function*() {
    const { lines, outageFor } = yield* busyProcess(1)
    yield* outageFor(6.5)
    assert.lengthOf(lines.filter((line) => line.startsWith(`Error: job "job0" failed, and may have missed`)), 6)
  }))

it.effect("no summary stands in for a failure of the work", () =>
  Effect.gen(function*() {
    const { jobs, outageFor, unnamed } = yield* busyProcess(5, Effect.delay(Effect.fail("no rows"), "25 seconds"))
    yield* outageFor(1.5)
    assert.isEmpty(unnamed(jobs, "failed at its tick of 1970-01-01T00:01"))
  }))

it.effect("no summary names a run that an operator has stopped after an outage", () =>
  Effect.gen(function*() {
    const { jobs, outageFor, services, unnamed } = yield* busyProcess(5, Effect.sleep("45 seconds"))
    yield* TestClock.adjust("40 seconds")
    yield* outageFor(1)
    yield* TestClock.adjust("75 seconds")
    assert.strictEqual(yield* Effect.provideContext(Job.stopRun("job0"), services), "Stopping")
    yield* TestClock.adjust("4 minutes")
    assert.notInclude(unnamed(jobs, "its run was stopped"), "job0")
    assert.include(unnamed(jobs, "each of these locks was lost"), "job0")
  }))

it.effect("a standby logs no long wait, but a caller behind it does", () =>
  Effect.gen(function*() {
    const store = Memory.makeStoreUnsafe()
    const [first, standby] = [yield* processOn(store), yield* processOn(store)]
    yield* Effect.forEach([first, standby], ({ start }) => Effect.andThen(start(leader("k")), TestClock.adjust(1000)))
    yield* TestClock.adjust("5 minutes")
    assert.isEmpty(standby.lines)
    const waiting = Lock.guard(Effect.void, "k", { wait: "1 minute" })
    yield* Effect.forkChild(Effect.provideContext(waiting, standby.services), immediately)
    yield* TestClock.adjust("40 seconds")
    assert.match(standby.lines.join("\n"), /^Info: still waiting for lock "k" after 30s[^\n]*$/)
  }))
