/** An interruption, a crash or an error of the file system at each step of an operation, on the real disk. */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Effect, Fiber, Scheduler, Stream } from "effect"
import { TestClock } from "effect/testing"
import type { LockBackendError } from "../../../src/LockError.ts"
import {
  disk,
  entriesWhen,
  failing,
  failure,
  freshDirectory,
  intercepted,
  type Method,
  open,
  type Options,
  start
} from "../../support/backends/diskLocks.ts"
import { granted, holderOf, tokenOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"

const hour = 3_600_000

describe("an attempt that is interrupted", () => {
  it.live("interrupting an attempt at any point leaves nothing locked", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const { inspect, release, tryAcquire } = yield* open(directory)
      let interrupted = 0
      for (const operations of [1, 2, 3, 5, 8]) {
        for (let position = 0, ended = false; !ended; position++) {
          const ownerId = `${operations}-${position}`
          const attempt = yield* Effect.forkChild(
            Effect.provideService(tryAcquire(ownerId, { ttl: hour }), Scheduler.MaxOpsBeforeYield, operations + 2)
          )
          for (let step = 0; step < position; step++) yield* step % 8 === 7 ? Effect.sleep(0) : Effect.yieldNow
          ended = attempt.pollUnsafe() !== undefined
          yield* Fiber.interrupt(attempt)
          const exit = yield* Fiber.await(attempt)
          if (exit._tag === "Failure") interrupted++
          // An attempt that has just ended counts as answered, so the caller releases.
          yield* release(ownerId)
          assert.deepStrictEqual(yield* inspect(), [], ownerId)
        }
      }
      assert.isAbove(interrupted, 50)
    }))

  it.effect("an interrupted attempt releases what it took, without a call of release", () =>
    Effect.gen(function*() {
      const directory = yield* start
      for (const stuckAt of ["link", "rename", "readDirectory", "stat", "utimes", "remove"] as const) {
        const reached = yield* Deferred.make<void>()
        const resume = yield* Deferred.make<void>()
        let armed = false
        const fs = intercepted((method) =>
          armed && method === stuckAt
            ? Effect.andThen(Deferred.succeed(reached, undefined), Deferred.await(resume))
            : undefined
        )
        const { inspect, tryAcquire } = yield* open(directory, { fs })
        const key = stuckAt === "rename" ? "new" : "k"
        armed = true
        const attempt = yield* Effect.forkChild(tryAcquire("a", { key, ttl: hour }), immediately)
        if (stuckAt === "link" || stuckAt === "stat") {
          // A new lock does not reach these calls; the first round creates the lock.
          yield* Effect.raceFirst(Deferred.await(reached), Fiber.await(attempt))
        } else yield* Deferred.await(reached)
        const interrupting = yield* Effect.forkChild(Fiber.interrupt(attempt), immediately)
        armed = false
        yield* Deferred.succeed(resume, undefined)
        yield* Fiber.join(interrupting)
        if ((yield* Fiber.await(attempt))._tag === "Failure") {
          assert.deepStrictEqual(yield* inspect({ key }), [], stuckAt)
        } else yield* (yield* open(directory)).breakLock("a", true)
      }
    }))
})

/** Two backends, and an expired lease to take over. */
const withStaleLease = (options: Options = {}) =>
  Effect.gen(function*() {
    const directory = yield* start
    const healthy = yield* open(directory)
    for (const ownerId of ["0", "1"]) {
      const { handle } = yield* healthy.acquire(ownerId)
      yield* healthy.release(ownerId, handle)
    }
    yield* healthy.acquire("stale")
    const victim = yield* open(directory, options)
    yield* TestClock.adjust(1000)
    return { directory, healthy, victim }
  })

describe("a machine or process that dies between two steps", () => {
  for (const found of ["nothing", "a stale lease"] as const) {
    it.effect(`after a crash in an attempt that finds ${found}, the lock is free within the ttl and never held twice`, () =>
      Effect.gen(function*() {
        let steps = 0
        for (let survives = 0, died = true; died; survives++) {
          let remainingSteps = Infinity
          died = false
          const fs = intercepted(() => {
            if (remainingSteps-- > 0) return undefined
            died = true
            return Effect.fail(failure("EIO"))
          })
          const key = found === "nothing" ? "new" : "k"
          const { healthy, victim } = yield* withStaleLease({ fs })
          remainingSteps = survives
          const exit = yield* Effect.exit(victim.tryAcquire("victim", { key }))
          const granted = exit._tag === "Success" && exit.value._tag === "Acquired"
          assert(granted || died)
          yield* TestClock.adjust(999)
          if (granted) assert.strictEqual(holderOf(yield* healthy.tryAcquire("next", { key })), "victim")
          yield* TestClock.adjust(1)
          const next = yield* healthy.acquire("next", { key })
          if (granted) assert.isTrue(tokenOf(next) > tokenOf(exit.value))
          assert.strictEqual(holderOf(yield* healthy.tryAcquire("third", { key })), "next")
          steps++
        }
        assert.isAbove(steps, 6)
      }))
  }

  it.effect("after a crash in a renewal or release, the lock is free within the ttl", () =>
    Effect.gen(function*() {
      for (const verb of ["renew", "release"] as const) {
        for (let survives = 0, died = true; died; survives++) {
          let remainingSteps = Infinity
          died = false
          const fs = intercepted(() => {
            if (remainingSteps-- > 0) return undefined
            died = true
            return Effect.fail(failure("EIO"))
          })
          const { healthy, victim } = yield* withStaleLease({ fs })
          const { handle } = yield* victim.acquire("victim")
          remainingSteps = survives
          if (verb === "renew") yield* Effect.exit(victim.renew("victim", handle))
          else yield* Effect.exit(victim.release("victim", handle))
          // No time has passed, and a renewal never leaves the mtime as it was: the lease is a millisecond longer.
          yield* TestClock.adjust(1001)
          yield* healthy.acquire("next")
        }
      }
    }))
})

describe("a renewal that stalls", () => {
  it.effect.each([1, 2, 3, 4])(
    "a release during its file call %d still starts the cooldown",
    (stalledCall) =>
      Effect.gen(function*() {
        const [reached, resume] = [yield* Deferred.make<void>(), yield* Deferred.make<void>()]
        let callsLeft = Infinity
        const fs = intercepted(() =>
          --callsLeft === 0 ? Effect.andThen(Deferred.succeed(reached, undefined), Deferred.await(resume)) : undefined
        )
        const { acquire, release, renew, tryAcquire } = yield* open(yield* start, { fs })
        const { handle } = yield* acquire("a")
        callsLeft = stalledCall
        yield* Effect.forkChild(renew("a", handle), immediately)
        yield* Deferred.await(reached)
        const releasing = yield* Effect.forkChild(release("a", handle, { closedFor: hour }), immediately)
        yield* Deferred.succeed(resume, undefined)
        assert.strictEqual(yield* Fiber.join(releasing), "Released")
        yield* TestClock.adjust(hour - 1)
        assert.strictEqual(holderOf(yield* tryAcquire("b")), "closed:a")
      })
  )
})

describe("a file system that fails", () => {
  const steps: ReadonlyArray<Method> = [
    "readDirectory",
    "stat",
    "open",
    "writeFileString",
    "utimes",
    "link",
    "rename",
    "makeDirectory"
  ]
  const codes = [
    ["ENOSPC", "Unknown", "Misconfigured"],
    ["EROFS", "Unknown", "Misconfigured"],
    ["EACCES", "PermissionDenied", "Unauthorized"],
    ["EMFILE", "Unknown", "Throttled"],
    ["EIO", "Unknown", "Unreachable"]
  ] as const
  for (const [code, tag, reason] of codes) {
    it.effect(`${code} at any step fails every operation with ${reason}, and nothing stays locked`, () =>
      Effect.gen(function*() {
        for (const step of steps) {
          const fault = failing((method) => method === step, failure(code, tag))
          fault.state.on = false
          const { healthy, victim } = yield* withStaleLease(fault)
          fault.state.on = true
          const key = ["rename", "makeDirectory", "writeFileString"].includes(step) ? "new" : "k"
          const error = yield* Effect.flip(victim.tryAcquire("a", { key }))
          assert.strictEqual(error.reason._tag, reason, step)
          assert.strictEqual(error.operation, "acquire")
          assert.strictEqual(error.key, key)
          // Only a call whose effect other processes can see may have changed the lock.
          const mayBeApplied = step === "link" || step === "rename" || step === "utimes"
          assert.strictEqual(error.outcome, mayBeApplied ? "unknown" : "none", step)
          assert.isAbove(fault.state.failed, 0)
          yield* healthy.acquire("b", { key })
          // The same owner id may ask again when the file system works again.
          fault.state.on = false
          assert.strictEqual(holderOf(yield* victim.tryAcquire("a", { key })), "b")
        }
        const fault = failing((method) => method === "readDirectory", failure(code, tag))
        fault.state.on = false
        const { backend: service, ...all } = yield* open(yield* freshDirectory, fault)
        const { handle } = yield* all.acquire("a")
        fault.state.on = true
        const failures: Record<string, Effect.Effect<unknown, LockBackendError>> = {
          renew: all.renew("a", handle),
          release: all.release("a", handle),
          inspect: all.inspect(),
          break: all.breakLock("a", true),
          awaitTurn: all.awaitTurn("b"),
          list: Stream.runDrain(service.list!(""))
        }
        for (const [operation, failing] of Object.entries(failures)) {
          const error = yield* Effect.flip(failing)
          assert.strictEqual(error.operation, operation)
          assert.strictEqual(error.reason._tag, reason)
          assert.strictEqual(error.outcome, "none")
        }
      }))
  }

  it.effect("failed removals leave old records, which a later acquisition removes", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const fault = failing((method, path) => method === "remove" && path.includes("/n-/"), failure("EIO"))
      const { release, tryAcquire } = yield* open(directory, fault)
      for (let round = 0; round < 5; round++) {
        yield* release(`${round}`, granted(yield* tryAcquire(`${round}`)).handle)
      }
      const fs = yield* disk
      assert.strictEqual((yield* fs.readDirectory(`${directory}/n-/l-k`)).length, 5)
      fault.state.on = false
      granted(yield* tryAcquire("last"))
      assert.lengthOf(yield* entriesWhen(`${directory}/n-/l-k`, ({ length }) => length === 1), 1)
    }))

  it.effect("a lock directory with entries but no record is refused, and the error names it", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { tryAcquire } = yield* open(directory)
      const fs = yield* disk
      yield* fs.makeDirectory(`${directory}/n-/l-k`)
      yield* fs.writeFileString(`${directory}/n-/l-k/unknown`, "")
      const error = yield* Effect.flip(tryAcquire("a"))
      assert.match(error.message, /Misconfigured: .*l-k has entries but no record/)
      yield* fs.remove(`${directory}/n-/l-k/unknown`)
      granted(yield* tryAcquire("a"))
    }))

  // A caller withdrew a record that it could not confirm, while another process stored an observation of it.
  it.effect("a caller gets a lock whose directory has an observation but no record", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { tryAcquire } = yield* open(directory)
      const fs = yield* disk
      yield* fs.makeDirectory(`${directory}/n-/l-k`)
      yield* fs.writeFileString(`${directory}/n-/l-k/s1700000000040000-1700000000040.196`, "")
      granted(yield* tryAcquire("a"))
    }))

  it.effect("metadata that makes a record too large is refused before anything is written", () =>
    Effect.gen(function*() {
      const { inspect, tryAcquire } = yield* open(yield* start)
      const error = yield* Effect.flip(tryAcquire("a", { metadata: { much: "é".repeat(9000) } }))
      assert.match(error.message, /Misconfigured: .*Pass less metadata/)
      assert.deepStrictEqual(yield* inspect(), [])
    }))
})
