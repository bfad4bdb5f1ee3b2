import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Fiber, Option, Scope } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { FaultyBackend } from "effect-lock/testing"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"

const key = "key"
const ownerId = "owner"
const ttl = Duration.seconds(30)
const budget = Duration.seconds(5)
const acquireRequest = { key, ownerId, ttl, metadata: {}, willWait: false, budget }

const faultyMemory = Effect.gen(function*() {
  const inner = yield* Memory.make()
  const faulty = yield* FaultyBackend.make(inner)
  const holder = Effect.map(inner.inspect({ key, budget }), (holders) => holders[0]?.ownerId)
  return { ...faulty, inner, holder }
})

const start = <A, E, R>(self: Effect.Effect<A, E, R>) => Effect.forkChild(self, immediately)

const outcome = (fiber: Fiber.Fiber<unknown, unknown>): string => {
  const exit = fiber.pollUnsafe()
  if (exit === undefined) return "pending"
  if (Exit.isSuccess(exit)) return "success"
  const error = Option.getOrUndefined(Exit.findErrorOption(exit))
  return error === undefined
    ? "interrupted"
    : String((error as { readonly reason: { readonly _tag: string } }).reason._tag)
}

describe("FaultyBackend", () => {
  it.effect("LostReply applies the request, and the caller hangs", () =>
    Effect.gen(function*() {
      const { service, inject, holder } = yield* faultyMemory
      yield* inject({ _tag: "LostReply" }, { operation: "acquire" })
      const call = yield* start(service.tryAcquire(acquireRequest))
      assert.strictEqual(yield* holder, ownerId)
      yield* TestClock.adjust("1 minute")
      assert.strictEqual(outcome(call), "pending")
      yield* Fiber.interrupt(call)
      assert.strictEqual(outcome(call), "interrupted")
    }))

  it.effect("LostReply with reset applies the request, and the call fails with Unreachable", () =>
    Effect.gen(function*() {
      const { service, inject, holder } = yield* faultyMemory
      yield* inject({ _tag: "LostReply", as: "reset" }, { operation: "acquire" })
      const error = yield* Effect.flip(service.tryAcquire(acquireRequest))
      assert.strictEqual(error.reason._tag, "Unreachable")
      assert.isTrue(error.isRetryable)
      assert.strictEqual(error.key, key)
      assert.strictEqual(yield* holder, ownerId)
    }))

  it.effect("LostRequest drops the request, and the call hangs or fails with Unreachable", () =>
    Effect.gen(function*() {
      const { service, inject, holder } = yield* faultyMemory
      yield* inject({ _tag: "LostRequest" }, { times: 1 })
      yield* inject({ _tag: "LostRequest", as: "reset" }, { times: 1 })
      const hung = yield* start(service.tryAcquire(acquireRequest))
      const reset = yield* start(service.tryAcquire(acquireRequest))
      yield* TestClock.adjust("1 minute")
      assert.strictEqual(outcome(hung), "pending")
      assert.strictEqual(outcome(reset), "Unreachable")
      assert.isUndefined(yield* holder)
    }))

  it.effect("Delay applies the request and replies after the delay", () =>
    Effect.gen(function*() {
      const { service, inject, holder } = yield* faultyMemory
      yield* inject({ _tag: "Delay", by: "3 seconds" }, { operation: "acquire" })
      const call = yield* start(service.tryAcquire(acquireRequest))
      yield* TestClock.adjust("2999 millis")
      assert.isUndefined(yield* holder)
      yield* TestClock.adjust("1 millis")
      assert.strictEqual(yield* holder, ownerId)
      assert.strictEqual(outcome(call), "success")
    }))

  it.effect("Delay applies the request even if the caller was interrupted", () =>
    Effect.gen(function*() {
      const { service, inject, holder } = yield* faultyMemory
      yield* inject({ _tag: "Delay", by: "3 seconds" }, { operation: "acquire" })
      const call = yield* start(service.tryAcquire(acquireRequest))
      yield* Fiber.interrupt(call)
      assert.isUndefined(yield* holder)
      yield* TestClock.adjust("3 seconds")
      assert.strictEqual(yield* holder, ownerId)
    }))

  it.effect("Duplicate applies the request again after the reply", () =>
    Effect.gen(function*() {
      const { service, inject, inner, holder } = yield* faultyMemory
      yield* inject({ _tag: "Duplicate", after: "3 seconds" }, { operation: "acquire" })
      assert.strictEqual((yield* service.tryAcquire(acquireRequest))._tag, "Acquired")
      assert.strictEqual(yield* inner.break!({ key, ownerId, now: true, budget }), "Broken")
      yield* TestClock.adjust("2999 millis")
      assert.isUndefined(yield* holder)
      yield* TestClock.adjust("1 millis")
      assert.strictEqual(yield* holder, ownerId)
    }))

  it.effect("Outage drops the request, and the call fails with Unreachable after the latency", () =>
    Effect.gen(function*() {
      const { service, inject, holder } = yield* faultyMemory
      yield* inject({ _tag: "Outage", latency: "1 second" })
      const call = yield* start(service.tryAcquire(acquireRequest))
      yield* TestClock.adjust("999 millis")
      assert.strictEqual(outcome(call), "pending")
      yield* TestClock.adjust("1 millis")
      assert.strictEqual(outcome(call), "Unreachable")
      assert.isUndefined(yield* holder)
    }))

  it.effect("a call under Hang ends when it is interrupted", () =>
    Effect.gen(function*() {
      const { service, inject } = yield* faultyMemory
      yield* inject({ _tag: "Hang" }, { operation: "inspect" })
      const call = yield* start(service.inspect({ key, budget }))
      yield* TestClock.adjust("1 hour")
      assert.strictEqual(outcome(call), "pending")
      yield* Fiber.interrupt(call)
      assert.strictEqual(outcome(call), "interrupted")
    }))

  it.effect("a call under HangUninterruptible ignores interruption until heal", () =>
    Effect.gen(function*() {
      const { service, inject, heal, holder } = yield* faultyMemory
      yield* inject({ _tag: "HangUninterruptible" })
      const call = yield* start(service.tryAcquire(acquireRequest))
      call.interruptUnsafe()
      yield* TestClock.adjust("1 hour")
      assert.strictEqual(outcome(call), "pending")
      yield* heal
      yield* TestClock.adjust(0)
      assert.notStrictEqual(outcome(call), "pending")
      assert.isUndefined(yield* holder)
    }))

  it.effect("a call under HangUninterruptible fails with Unreachable when the scope closes", () =>
    Effect.gen(function*() {
      const call = yield* Effect.scoped(Effect.gen(function*() {
        const { service, inject } = yield* faultyMemory
        yield* inject({ _tag: "HangUninterruptible" })
        return yield* Effect.forkDetach(service.tryAcquire(acquireRequest), immediately)
      }))
      yield* TestClock.adjust(0)
      assert.strictEqual(outcome(call), "Unreachable")
    }))

  it.effect("a fault applies to matching calls for the given number of times, and the first injected fault wins", () =>
    Effect.gen(function*() {
      const { service, inject } = yield* faultyMemory
      yield* inject(
        { _tag: "Outage" },
        { operation: ["acquire", "inspect"], times: 2, when: ({ request }) => request.key === "other" }
      )
      yield* inject({ _tag: "Hang" }, { operation: "inspect", when: ({ request }) => request.key === "other" })
      const inspect = (key: string) => Effect.map(start(service.inspect({ key, budget })), outcome)
      assert.strictEqual(yield* inspect(key), "success")
      assert.strictEqual(yield* inspect("other"), "Unreachable")
      assert.strictEqual(yield* inspect("other"), "Unreachable")
      assert.strictEqual(yield* inspect("other"), "pending")
      assert.strictEqual(yield* inspect(key), "success")
    }))

  it.effect("heal removes all faults, and delayed requests still arrive", () =>
    Effect.gen(function*() {
      const { service, inject, heal, holder } = yield* faultyMemory
      yield* inject({ _tag: "Delay", by: "1 second" }, { operation: "acquire", times: 1 })
      yield* inject({ _tag: "Outage" })
      yield* start(service.tryAcquire(acquireRequest))
      yield* heal
      assert.deepStrictEqual(yield* service.inspect({ key, budget }), [])
      yield* TestClock.adjust("1 second")
      assert.strictEqual(yield* holder, ownerId)
    }))

  it.effect("calls lists each request with its time, its fault and its outcome", () =>
    Effect.gen(function*() {
      const { service, inject, calls } = yield* faultyMemory
      yield* start(service.inspect({ key, budget }))
      const from = (yield* calls)[0]!.at
      yield* inject({ _tag: "Outage", latency: "1 second" }, { operation: "release" })
      yield* inject({ _tag: "Hang" }, { operation: "acquire" })
      yield* TestClock.adjust("1 second")
      const hung = yield* start(service.tryAcquire(acquireRequest))
      yield* start(service.release({ key, ownerId, handle: Option.none(), unanswered: true, budget }))
      yield* TestClock.adjust("1 second")
      yield* Fiber.interrupt(hung)
      yield* start(service.renew({ key, ownerId, handle: "1", ttl, budget }))
      yield* inject({ _tag: "Hang" })
      yield* start(service.inspect({ key, budget }))
      assert.deepStrictEqual(
        (yield* calls).map(({ operation, at, fault, ended }) => [
          operation,
          at - from,
          fault?._tag,
          ended?.outcome,
          ended && ended.at - from
        ]),
        [
          ["inspect", 0, undefined, "success", 0],
          ["acquire", 1000, "Hang", "interrupted", 2000],
          ["release", 1000, "Outage", "failure", 2000],
          ["renew", 2000, undefined, "success", 2000],
          ["inspect", 2000, "Hang", undefined, undefined]
        ]
      )
    }))

  it.effect("the delayed release of a closing layer still arrives", () =>
    Effect.gen(function*() {
      const inner = yield* Memory.make()
      const holding = Effect.gen(function*() {
        const { inject, service } = yield* FaultyBackend.make(inner)
        yield* inject({ _tag: "Delay", by: 20 }, { operation: "release" })
        return service
      })
      const scope = yield* Scope.make()
      yield* Effect.provideService(withLock(key), LockBackend, yield* Scope.provide(holding, scope))
      const closing = yield* start(Scope.close(scope, Exit.void))
      yield* TestClock.adjust("20 seconds")
      yield* Fiber.join(closing)
      assert.isEmpty(yield* inner.inspect({ key, budget }))
    }))

  it.effect("layer provides the backend and its controls", () =>
    Effect.gen(function*() {
      const faulty = yield* FaultyBackend.FaultyBackend
      assert.strictEqual(yield* LockBackend, faulty.service)
      yield* faulty.inject({ _tag: "LostReply", as: "reset" }, { operation: "acquire", times: 1 })
      const waiting = yield* start(Effect.scoped(Effect.asVoid(withLock(key))))
      yield* TestClock.adjust("10 seconds")
      yield* Fiber.join(waiting)
      const operations = (yield* faulty.calls).map(({ operation }) => operation)
      assert.deepStrictEqual(operations, ["acquire", "acquire", "release"])
    }).pipe(Effect.provide(FaultyBackend.layer(Memory.layer()))))
})
