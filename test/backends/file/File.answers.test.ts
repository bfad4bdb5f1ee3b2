/** The backend says "held" or "not held" only if the disk's answer proves it. Anything else is an error. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Option, Stream } from "effect"
import { budget, failing, failure, intercepted, type Method, open, start } from "../../support/backends/diskLocks.ts"

const missing = failure("ENOENT", "NotFound")

/** A backend on which "a" holds the lock `k`. From then on, the calls that `matches` selects fail with `error`. */
const heldThenFailing = (...[matches, error]: Parameters<typeof failing>) =>
  Effect.gen(function*() {
    const fault = failing(matches, error)
    fault.state.on = false
    const locks = yield* open(yield* start, fault)
    const { handle } = yield* locks.acquire("a")
    fault.state.on = true
    return { ...locks, handle }
  })

const isStatOfRecord = (method: Method, path: string): boolean => method === "stat" && path.includes("/l-k/g")

describe("a file that is missing at every try", () => {
  it.effect("an attempt fails if it can never link its record to a free lock", () =>
    Effect.gen(function*() {
      const { handle, release, tryAcquire } = yield* heldThenFailing((method) => method === "link", missing)
      yield* release("a", handle)
      assert.match((yield* Effect.flip(tryAcquire("b"))).message, /Unreachable: .*l-k was missing at every try/)
    }))

  it.effect("an attempt, inspect and break fail if a listed record can never be found", () =>
    Effect.gen(function*() {
      const { breakLock, inspect, tryAcquire } = yield* heldThenFailing(isStatOfRecord, missing)
      const errors = yield* Effect.all([
        Effect.flip(tryAcquire("b")),
        Effect.flip(inspect()),
        Effect.flip(breakLock("a", true))
      ])
      for (const { outcome, reason } of errors) assert.deepStrictEqual([reason._tag, outcome], ["Unreachable", "none"])
    }))

  it.effect("a release fails and keeps the lock if it can never link its cooldown", () =>
    Effect.gen(function*() {
      const { backend: service, handle, inspect } = yield* heldThenFailing((method) => method === "link", missing)
      const request = { key: "k", ownerId: "a", handle: Option.some(handle), unanswered: false, budget }
      const error = yield* Effect.flip(service.release({ ...request, closedFor: Duration.hours(1) }))
      assert.strictEqual(error.reason._tag, "Unreachable")
      assert.strictEqual((yield* inspect())[0]?.ownerId, "a")
    }))
})

describe("a lock that changes while it is read", () => {
  it.effect("break reads the lock again if its newest record vanishes", () =>
    Effect.gen(function*() {
      let vanishings = 1
      const once = (method: Method, path: string) => isStatOfRecord(method, path) && vanishings-- > 0
      const { breakLock } = yield* heldThenFailing(once, missing)
      assert.strictEqual(yield* breakLock("a", true), "Broken")
    }))

  it.effect("an attempt that loses every race is refused, and does not fail", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const faster = yield* open(directory)
      let grants = 0
      const lockOnce = Effect.orDie(Effect.gen(function*() {
        const ownerId = `faster-${grants++}`
        yield* faster.release(ownerId, (yield* faster.acquire(ownerId)).handle)
      }))
      yield* lockOnce
      const fs = intercepted((method, path) => method === "link" && path.includes("/l-k/") ? lockOnce : undefined)
      const { tryAcquire } = yield* open(directory, { fs })
      assert.strictEqual((yield* tryAcquire("slower"))._tag, "Held")
    }))
})

describe("a lock that this process may not read", () => {
  it.effect("list fails, because the lock would look free", () =>
    Effect.gen(function*() {
      const { backend: service } = yield* heldThenFailing(isStatOfRecord, failure("EACCES", "PermissionDenied"))
      assert.strictEqual((yield* Effect.flip(Stream.runDrain(service.list!("")))).reason._tag, "Unauthorized")
    }))
})
