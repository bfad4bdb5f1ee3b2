/** How many operations of a burst a backend has in flight, counted where its requests arrive. */
import { assert } from "@effect/vitest"
import { Duration, Effect, Fiber, Result, type Scope } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { FaultyBackend } from "effect-lock/testing"
import type { Socket } from "node:net"
import { AttemptWindow } from "../../src/internal/lock/sending/attemptWindow.ts"
import { patient } from "./backends/storeLocks.ts"
import { logged } from "./logged.ts"
import { relay } from "./servers/relay.ts"
import { until } from "./until.ts"

/** A place where requests can be stopped. `stopped` counts the operations that stand there. */
export interface Gate {
  readonly close: () => void
  readonly stopped: () => number
  readonly open: () => void
}

/** A relay as a gate. An operation is a connection with a request, or on a shared connection, a match of `request`. */
export const gateTo = (
  port: number,
  request?: RegExp
): Effect.Effect<Gate & { readonly port: number }, never, Scope.Scope> =>
  Effect.gen(function*() {
    const awaitingReply = new Set<Socket>()
    let text = ""
    const way = yield* relay(port, {
      onPiece: (piece, direction, client) => {
        if (direction === "reply") return
        awaitingReply.add(client)
        text += piece.toString("latin1")
      }
    })
    return {
      port: way.port,
      close: () => {
        way.set({ withholdRequests: true })
        awaitingReply.clear()
        text = ""
      },
      stopped: () => request === undefined ? awaitingReply.size : text.match(request)?.length ?? 0,
      open: () => way.heal("arrives")
    }
  })

/**
 * Asks for more keys than `limit` while the gate is closed. Exactly `limit` operations must arrive at the gate. So must
 * one more that bypasses the core's queue, as a renewal does: the driver has room for it. Then all must succeed without
 * a warning.
 */
export const assertInFlight = (gate: Gate, limit: number): Effect.Effect<void, unknown, LockBackend | Scope.Scope> =>
  Effect.gen(function*() {
    const backend = yield* LockBackend
    // Requests arrive one by one, so too many may still be on their way. The recorded calls show those.
    const { calls, service } = yield* FaultyBackend.make(backend)
    const on = Effect.provideService(LockBackend, service)
    const take = (key: string): Effect.Effect<void, unknown> => on(Lock.guard(key, patient)(Effect.void))
    yield* take("first")
    const keys = Array.from({ length: limit + 20 }, (_, index) => `key-${index}`)
    // Attempts start with a small window, so only releases fill a large pool at once.
    const operations = limit <= new AttemptWindow(limit).size
      ? keys.map(take)
      : yield* Effect.forEach(keys, (key) => Effect.map(on(Lock.withLock(key, patient)), (lease) => lease.release))
    gate.close()
    const burst = yield* Effect.forkChild(logged(Effect.all(operations, { concurrency: "unbounded" })))
    yield* until(`${limit} operations arrive`, () => gate.stopped() >= limit)
    const last = yield* Effect.forkChild(backend.inspect({ key: "last", budget: Duration.minutes(5) }))
    yield* until("one more arrives", () => gate.stopped() > limit)
    const stopped = gate.stopped()
    const sent = (yield* calls).filter(({ ended }) => ended === undefined).length
    gate.open()
    yield* Fiber.join(last)
    const { lines, result } = yield* Fiber.join(burst)
    assert.deepStrictEqual({ sent, stopped, lines }, { sent: limit, stopped: limit + 1, lines: [] })
    assert.isTrue(Result.isSuccess(result), String(result))
  })
