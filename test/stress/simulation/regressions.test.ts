/**
 * Regression tests for bugs that the simulation has found.
 */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Context, Effect, Exit, Fiber, Layer, Logger, Scope } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as MemoryLock from "effect-lock/layers/Memory"
import { FaultyBackend } from "effect-lock/testing"
import { TestClock } from "effect/testing"
import { immediately } from "../../support/immediately.ts"
import { backend } from "../../support/stubBackend.ts"

const faulty = FaultyBackend.layer(MemoryLock.layer())

describe("bugs that the simulation has found", () => {
  // The lease of `Lock.scoped` is acquired in a fiber that has ended, and has forgotten its clock and its loggers, when
  // the scope gives the lease back.
  it.effect("a release that fails after the acquiring fiber has ended is tried again", () =>
    Effect.gen(function*() {
      const network = yield* FaultyBackend.FaultyBackend
      yield* network.inject({ _tag: "Outage" }, { operation: "release", times: 1 })
      const fiber = yield* Effect.forkChild(Lock.scoped(withLock("lock")), immediately)
      yield* TestClock.adjust("1 second")
      assert.isDefined(fiber.pollUnsafe())
      const calls = yield* network.calls
      assert.deepStrictEqual(calls.map(({ operation }) => operation), ["acquire", "release", "release"])
    }).pipe(Effect.provide(faulty)))

  it.effect("a release that fails for good after the acquiring fiber has ended is logged to that fiber's logger", () => {
    const logged: Array<unknown> = []
    const logger = Logger.make(({ message }) => {
      logged.push(message)
    })
    return Effect.gen(function*() {
      const network = yield* FaultyBackend.FaultyBackend
      yield* network.inject({ _tag: "Outage" }, { operation: "release" })
      const fiber = yield* Effect.forkChild(Lock.scoped(withLock("lock")), immediately)
      yield* TestClock.adjust("1 minute")
      assert.isDefined(fiber.pollUnsafe())
      assert.include(JSON.stringify(logged), "could not release lock")
    }).pipe(Effect.provide(Layer.merge(faulty, Logger.layer([logger]))))
  })

  // The grant's reply arrives after all other leases are released.
  it.effect("a grant that arrives while the layer closes is released before the driver closes", () =>
    Effect.gen(function*() {
      const { backend, network, scope } = yield* opened
      yield* network.inject({ _tag: "Delay", by: "100 millis" }, { operation: "acquire", times: 1 })
      const caller = yield* Effect.forkChild(Effect.exit(Lock.guard(Effect.never, "lock").pipe(on(backend))), {
        startImmediately: true
      })
      const closing = yield* Effect.forkChild(Scope.close(scope, Exit.void), immediately)
      yield* TestClock.adjust("1 second")
      assert.isDefined(closing.pollUnsafe())
      assert.isDefined(caller.pollUnsafe())
      const calls = yield* network.calls
      assert.deepStrictEqual(calls.map(({ operation }) => operation), ["acquire", "release"])
    }))

  // Its renewal returns Lost, but only because the lease has expired.
  it.effect("a caller that was paused until its grant expired fails with LockBackendError, not LockContended", () =>
    Effect.gen(function*() {
      const { clock, pause } = yield* pausable
      const { provide } = yield* backend((real) => ({
        tryAcquire: (request) => Effect.tap(real.tryAcquire(request), pause(40_000))
      }))
      const error = yield* Lock.guard(Effect.void, "lock", { ttl: "30 seconds", wait: "20 seconds" }).pipe(
        provide,
        Effect.provideService(Clock.Clock, clock),
        Effect.flip
      )
      assert.strictEqual(error._tag, "LockBackendError")
    }))

  // That attempt takes the expired lock again, under a new handle. The renewal with the old handle is answered with `Taken`.
  it.effect("a paused caller fails with LockBackendError, not LockContended, if its own unanswered attempt holds the lock", () =>
    Effect.gen(function*() {
      const { clock, pause } = yield* pausable
      let attempts = 0
      const { provide } = yield* backend((real) => ({
        tryAcquire: (request) => ++attempts === 1 ? Effect.never : Effect.tap(real.tryAcquire(request), pause(40_000)),
        renew: () => Effect.succeed({ _tag: "Lost", reason: "Taken" })
      }))
      const caller = yield* Lock.guard(Effect.void, "lock", { ttl: "30 seconds", wait: "20 seconds" }).pipe(
        provide,
        Effect.provideService(Clock.Clock, clock),
        Effect.flip,
        Effect.forkChild(immediately)
      )
      yield* TestClock.adjust("1 minute")
      assert.strictEqual((yield* Fiber.join(caller))._tag, "LockBackendError")
    }))

  // Closing ends the lease, and the holder that it interrupts is the first to release.
  it.effect("a release that fails while the layer closes is tried again", () =>
    Effect.gen(function*() {
      const { backend, network, scope } = yield* opened
      yield* Effect.forkChild(Effect.exit(Lock.guard(Effect.never, "lock").pipe(on(backend))), {
        startImmediately: true
      })
      yield* network.inject({ _tag: "Outage" }, { operation: "release", times: 1 })
      const closing = yield* Effect.forkChild(Scope.close(scope, Exit.void), immediately)
      yield* TestClock.adjust("1 second")
      assert.isDefined(closing.pollUnsafe())
      const calls = yield* network.calls
      assert.deepStrictEqual(calls.map(({ operation }) => operation), ["acquire", "release", "release"])
    }))

  it.effect("a closing layer does not wait for callers that have already failed", () =>
    Effect.gen(function*() {
      const { backend, network, scope } = yield* opened
      yield* Effect.forkChild(Effect.exit(Lock.guard(Effect.never, "lock").pipe(on(backend))), {
        startImmediately: true
      })
      const waiting = yield* Effect.forkChild(Effect.exit(Lock.guard(Effect.void, "lock").pipe(on(backend))), {
        startImmediately: true
      })
      yield* network.inject({ _tag: "Delay", by: "100 millis" }, { operation: "release", times: 1 })
      const closing = yield* Effect.forkChild(Scope.close(scope, Exit.void), immediately)
      yield* TestClock.adjust("1 second")
      assert.isDefined(waiting.pollUnsafe())
      assert.isDefined(closing.pollUnsafe())
    }))
})

const on = (backend: LockBackend["Service"]) => Effect.provideService(LockBackend, backend)

/** A backend in a scope that the test closes. */
const opened = Effect.gen(function*() {
  const scope = yield* Scope.make()
  const context = yield* Layer.buildWithScope(faulty, scope)
  const network = Context.get(context, FaultyBackend.FaultyBackend)
  return { scope, network, backend: Context.get(context, LockBackend) }
})

/** The clock of a process that can be paused: it jumps ahead, and no timer fires meanwhile. */
const pausable = Effect.map(Clock.Clock, (real) => {
  let lead = 0
  const clock: Clock.Clock = Object.assign(Object.create(real), {
    currentTimeMillisUnsafe: () => real.currentTimeMillisUnsafe() + lead,
    monotonicTimeNanosUnsafe: () => real.monotonicTimeNanosUnsafe() + BigInt(lead) * 1_000_000n
  })
  return { clock, pause: (millis: number) => Effect.sync(() => lead += millis) }
})
