/** Redis answers within a short `operationTimeout`, but needs more than a third of it. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Option } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import { TestClock } from "effect/testing"
import { immediately } from "../../support/immediately.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { relay } from "../../support/servers/relay.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

/** A process whose connection passes through a relay, and that has never waited for a lock. */
const distantProcess = Effect.fnUntraced(function*({ isConnected = true, acceptEviction = false } = {}) {
  const { port } = yield* redisServer()
  let replies = 0
  const connections = new Set<unknown>()
  const link = yield* relay(port, {
    onPiece: (_, direction, client) => {
      connections.add(client)
      if (direction === "reply") replies++
    }
  })
  const context = yield* Layer.build(Redis.layer({ url: `redis://127.0.0.1:${link.port}`, acceptEviction }))
  if (isConnected) yield* Effect.provideContext(Lock.guard(Effect.void, "loads the scripts"), context)

  /** Starts `call`, and delays the first reply by `millis` on the test clock. */
  const withSlowReply = Effect.fnUntraced(function*<A, E>(millis: number, call: Effect.Effect<A, E, LockBackend>) {
    const before = replies
    link.set({ withholdReplies: true })
    const fiber = yield* Effect.forkChild(Effect.provideContext(call, context), immediately)
    yield* until("Redis has answered", () => replies > before)
    yield* TestClock.adjust(millis)
    link.heal("arrives")
    return fiber
  })
  return { connections, context, port, withSlowReply }
})

// Without an outage budget, the first timeout fails the call.
const patient = { wait: "1 minute", outageBudget: 0 } as const

describe.skipIf(!isInstalled("redis-server"))("a waiter's first request to a slow Redis", () => {
  it.effect.each([
    { operationTimeout: 500, replyAfter: 200 },
    { operationTimeout: 500, replyAfter: 480 },
    { operationTimeout: 2000, replyAfter: 980 }
  ])(
    "gets a free lock after $replyAfter ms, with an operationTimeout of $operationTimeout ms",
    ({ operationTimeout, replyAfter }) =>
      Effect.gen(function*() {
        const { withSlowReply } = yield* distantProcess()
        const call = Lock.guard(Effect.succeed("ran"), "k", { ...patient, operationTimeout })
        assert.strictEqual(yield* Fiber.join(yield* withSlowReply(replyAfter, call)), "ran")
      })
  )

  it.effect.each([false, true])(
    "that times out while it connects leaves the connection for the next call, with acceptEviction: %s",
    (acceptEviction) =>
      Effect.gen(function*() {
        const { connections, context, withSlowReply } = yield* distantProcess({ isConnected: false, acceptEviction })
        const call = Lock.guard(Effect.succeed("ran"), "k", { ...patient, operationTimeout: 2000 })
        const first = yield* withSlowReply(1200, Effect.flip(call))
        assert.include(yield* Fiber.join(first), { _tag: "LockBackendError" })
        assert.strictEqual(yield* Effect.provideContext(call, context), "ran")
        assert.strictEqual(connections.size, 1)
      })
  )

  it.effect("that is refused leaves time to queue the caller, which is woken by the release", () =>
    Effect.gen(function*() {
      const { port, withSlowReply } = yield* distantProcess()
      const rival = yield* Layer.build(Redis.layer({ url: `redis://127.0.0.1:${port}` }))
      const lease = yield* Effect.provideContext(Lock.withLock("k"), rival)
      const call = Lock.guard(Effect.succeed("ran"), "k", { ...patient, operationTimeout: 500 })
      const fiber = yield* withSlowReply(300, call)
      const status = Effect.provideContext(Lock.status("k"), rival)
      yield* until("the caller is queued", status, ({ waiters }) => Option.getOrThrow(waiters).length === 1)
      yield* lease.release
      assert.strictEqual(yield* Fiber.join(fiber), "ran")
    }))
})
