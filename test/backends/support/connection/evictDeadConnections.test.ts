/** The retries of a backend with a pool, and what it may cost. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Option } from "effect"
import { Lock } from "effect-lock"
import { TestClock } from "effect/testing"
import { Pool } from "../../../../src/backends/support/connection/evictDeadConnections.ts"
import { reportingUnanswered } from "../../../../src/backends/support/connection/retryOnDeadConnection.ts"
import { type BackendReason, Throttled, TimedOut, Unreachable } from "../../../../src/LockError.ts"
import { immediately } from "../../../support/immediately.ts"
import { backend, hold } from "../../../support/stubBackend.ts"

const request = { key: "k", budget: Duration.seconds(5) }
const reset = Effect.fail(new Unreachable({ detail: "ECONNRESET" }))

/** A pool of four connections that has had a burst. */
const poolAfterBurst = Effect.gen(function*() {
  const sent = { reads: 0, requests: 0 }
  const pool = new Pool(4, () => Effect.sync(() => sent.reads++))
  const send = (...answers: Array<Effect.Effect<unknown, BackendReason>>) =>
    pool.sendWithRetries(request, () => Effect.suspend(() => (sent.requests++, answers.shift() ?? reset)))
  const outcomeAfter = <A, E>(time: Duration.Input, self: Effect.Effect<A, E>) =>
    Effect.gen(function*() {
      const fiber = yield* Effect.forkChild(Effect.timeout(self, time))
      yield* TestClock.adjust(time)
      return (yield* Fiber.await(fiber))._tag
    })
  const burst = Array.from({ length: 20 }, () => send(Effect.sleep(1)))
  yield* outcomeAfter("1 second", Effect.all(burst, { concurrency: "unbounded" }))
  sent.requests = 0
  return { send, sent, outcomeAfter }
})

describe("a pool's retries", () => {
  it.effect("a single reset costs one more request", () =>
    Effect.gen(function*() {
      const { send, sent, outcomeAfter } = yield* poolAfterBurst
      for (const _ of [1, 2]) assert.strictEqual(yield* outcomeAfter("5 seconds", send(reset, Effect.void)), "Success")
      assert.deepStrictEqual(sent, { reads: 0, requests: 4 })
    }))

  it.effect("after a second reset, the third try follows a read on each idle connection, and one more", () =>
    Effect.gen(function*() {
      const { send, sent, outcomeAfter } = yield* poolAfterBurst
      assert.strictEqual(yield* outcomeAfter("5 seconds", send(reset, reset, Effect.void)), "Success")
      assert.deepStrictEqual(sent, { reads: 3, requests: 3 })
    }))

  it.effect("the connections that an eviction has opened are probed the next time, but not within a second", () =>
    Effect.gen(function*() {
      const { send, sent, outcomeAfter } = yield* poolAfterBurst
      yield* outcomeAfter("500 millis", send(reset, reset, Effect.void))
      yield* outcomeAfter("500 millis", send(reset, Effect.void))
      assert.deepStrictEqual(sent, { reads: 3, requests: 5 })
      yield* outcomeAfter("500 millis", send(reset, Effect.void))
      assert.deepStrictEqual(sent, { reads: 5, requests: 7 })
    }))

  it.effect("the reads of an eviction end while an interrupted request still closes its connection", () =>
    Effect.gen(function*() {
      const ended: Array<string> = []
      const silent = (name: string, closing: Duration.Input) =>
        Effect.onInterrupt(Effect.never, () => Effect.delay(Effect.sync(() => ended.push(name)), closing))
      const pool = new Pool(4, () => silent("read", "4 seconds"), Effect.succeed(1))
      yield* Effect.flip(pool.send(request, () => Effect.fail(new TimedOut({ after: request.budget, detail: "" }))))
      const next = pool.send(request, () => silent("request", "5 seconds"))
      yield* Effect.forkChild(Effect.timeout(next, "1 second"))
      yield* TestClock.adjust("10 seconds")
      assert.deepStrictEqual(ended, ["read", "read", "request"])
    }))

  it.effect("a caller that is interrupted during its eviction holds up no other, and leaves no read behind", () =>
    Effect.gen(function*() {
      let reading = 0
      const read = Effect.acquireUseRelease(
        Effect.sync(() => reading++),
        () => Effect.never,
        () => Effect.sync(() => reading--)
      )
      const pool = new Pool(4, () => read, Effect.succeed(3))
      const first = yield* Effect.forkChild(pool.sendWithRetries(request, () => reset), immediately)
      const other = yield* Effect.forkChild(pool.send(request, () => Effect.void), immediately)
      assert.deepStrictEqual([reading, other.pollUnsafe()], [4, undefined])
      yield* Fiber.interrupt(first)
      yield* Fiber.join(other)
      assert.strictEqual(reading, 0)
    }))

  it.effect("an outage gets one eviction, and retries for one caller", () =>
    Effect.gen(function*() {
      const { send, sent, outcomeAfter } = yield* poolAfterBurst
      for (let call = 0; call < 10; call++) assert.strictEqual(yield* outcomeAfter("5 seconds", send()), "Failure")
      assert.deepStrictEqual(sent, { reads: 3, requests: 12 })
    }))

  it.effect("after a request that was silent for its whole timeout, the next one evicts first", () =>
    Effect.gen(function*() {
      const { send, sent, outcomeAfter } = yield* poolAfterBurst
      yield* outcomeAfter("5 seconds", send(Effect.never))
      yield* outcomeAfter("5 seconds", send(Effect.void))
      yield* outcomeAfter("5 seconds", send(Effect.void))
      assert.deepStrictEqual(sent, { reads: 4, requests: 3 })
    }))

  it.effect("a timeout gets no second try, and the next request evicts first", () =>
    Effect.gen(function*() {
      const { send, sent, outcomeAfter } = yield* poolAfterBurst
      const timedOut = Effect.fail(new TimedOut({ detail: "no answer", after: Duration.seconds(1) }))
      assert.strictEqual(yield* outcomeAfter("5 seconds", send(timedOut, Effect.void)), "Failure")
      assert.deepStrictEqual(sent, { reads: 0, requests: 1 })
      yield* outcomeAfter("5 seconds", send(Effect.void))
      assert.deepStrictEqual(sent, { reads: 4, requests: 2 })
    }))

  it.effect("a driver that has looked for its server for a while gets no second try", () =>
    Effect.gen(function*() {
      const { send, sent, outcomeAfter } = yield* poolAfterBurst
      assert.strictEqual(
        yield* outcomeAfter("5 seconds", send(Effect.delay(reset, "1500 millis"), Effect.void)),
        "Failure"
      )
      assert.deepStrictEqual(sent, { reads: 0, requests: 1 })
    }))

  it.effect("a slow answer, a refusal and an interrupted request cost nothing", () =>
    Effect.gen(function*() {
      const { send, sent, outcomeAfter } = yield* poolAfterBurst
      yield* outcomeAfter("1 minute", send(Effect.sleep("4990 millis")))
      yield* outcomeAfter("1 minute", send(Effect.fail(new Throttled({ detail: "busy", retryAfter: Option.none() }))))
      yield* outcomeAfter("1 second", send(Effect.never))
      yield* TestClock.adjust("1 minute")
      yield* outcomeAfter("1 minute", send(Effect.void))
      assert.deepStrictEqual(sent, { reads: 0, requests: 4 })
    }))
})

describe("an attempt that was sent twice", () => {
  it.effect("a failure after it does not say that nothing was changed", () =>
    Effect.gen(function*() {
      const refused = Effect.fail(new Unreachable({ detail: "ECONNREFUSED", outcome: "none" }))
      const reason = yield* Effect.flip(reportingUnanswered((onUnknown) => (onUnknown(), refused)))
      assert.strictEqual(reason.outcome, "unknown")
    }))

  for (const isTaken of [false, true]) {
    it.effect(`the core retires its owner id after ${isTaken ? "a refusal" : "its lease"}`, () =>
      Effect.gen(function*() {
        const releases: Array<boolean> = []
        const { provide, real } = yield* backend((real) => ({
          tryAcquire: (request) => Effect.map(real.tryAcquire(request), (reply) => ({ ...reply, unanswered: true })),
          release: (request) => (releases.push(request.unanswered), real.release(request))
        }))
        if (isTaken) yield* hold(real, "k", "other")
        yield* provide(Lock.guardIfAvailable(Effect.void, "k"))
        assert.deepStrictEqual(releases, [true])
      }))
  }
})
