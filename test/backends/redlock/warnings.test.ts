/** A failed node is reported whenever its failure arrives, and always in the same words. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber } from "effect"
import { TestClock } from "effect/testing"
import type { QuorumNode } from "../../../src/backends/redlock/node.ts"
import { type BackendReason, Misconfigured, TimedOut, Unreachable } from "../../../src/LockError.ts"
import { granted } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { quorumOf, renew, tryAcquire } from "./fakeNodes.ts"

const refusal = new Misconfigured({ detail: "n2 refuses writes" })
const timeout = new TimedOut({ detail: "n2 was too slow", after: Duration.seconds(1) })
const warning = (detail: string) => `1 of 3 Redis nodes failed: ${detail}`

/** Three nodes. The third answers `delay` milliseconds after the others. `grant` and `renewal` return the warning. */
const setUp = Effect.fnUntraced(function*(delay: number) {
  const { nodes, quorum } = yield* quorumOf(["ok", "ok", "ok"])
  const { node, state } = nodes[2]!
  const { identify, take } = node
  const late = <A>(self: Effect.Effect<A, BackendReason>) => delay === 0 ? self : Effect.delay(self, delay)
  const change = (changes: Partial<QuorumNode>) => void Object.assign(node, changes)
  change({ identify: (millis) => late(identify(millis)), take: (request, millis) => late(take(request, millis)) })
  const grant = (pause = 2000) =>
    Effect.gen(function*() {
      const attempt = yield* Effect.forkChild(tryAcquire(quorum), immediately)
      yield* TestClock.adjust(pause)
      return granted(yield* Fiber.join(attempt)).degraded
    })
  const renewal = Effect.map(renew(quorum, "1"), (reply) => {
    assert(reply._tag === "Renewed")
    return reply.degraded
  })
  const failIdentify = (reason: () => BackendReason) => change({ identify: () => late(Effect.failSync(reason)) })
  return { change, failIdentify, grant, renewal, state }
})

describe("a grant's warning", () => {
  it.effect("names a distant node that fails its votes, until it votes again", () =>
    Effect.gen(function*() {
      const { grant, state } = yield* setUp(10)
      assert.deepStrictEqual([yield* grant(), yield* grant()], [undefined, undefined])
      state.answer = refusal
      yield* grant()
      assert.strictEqual(yield* grant(), warning(refusal.detail))
      state.answer = "ok"
      yield* grant()
      assert.isUndefined(yield* grant())
    }))

  it.effect("names a distant node that fails its first check, until it reconnects", () =>
    Effect.gen(function*() {
      const { failIdentify, grant, state } = yield* setUp(10)
      failIdentify(() => refusal)
      yield* grant()
      assert.strictEqual(yield* grant(), warning(refusal.detail))
      state.connections++
      assert.isUndefined(yield* grant())
    }))

  it.effect("does not name a node that timed out, but has since answered a renewal", () =>
    Effect.gen(function*() {
      const { grant, renewal, state } = yield* setUp(10)
      state.answer = timeout
      yield* grant()
      assert.strictEqual(yield* grant(), warning("n2 does not answer"))
      state.answer = "ok"
      yield* renewal
      assert.isUndefined(yield* grant())
    }))

  it.effect("stays the same whether a silent node is asked or skipped", () =>
    Effect.gen(function*() {
      const { grant, state } = yield* setUp(10)
      state.answer = timeout
      yield* grant()
      state.answer = "silent"
      const warnings = yield* Effect.forEach([0, 200, 0, 200], (pause) => grant(pause))
      assert.deepStrictEqual([...new Set(warnings)], [warning("n2 does not answer")])
    }))

  it.effect("stays the same while a restarted node may not vote", () =>
    Effect.gen(function*() {
      const { grant, state } = yield* setUp(0)
      state.uptime = 0
      const first = yield* grant(100_000)
      assert.include(first, "n2 was restarted")
      assert.strictEqual(yield* grant(), first)
    }))

  it.effect.each([0, 10])(
    "stays the same while the first connection fails in changing ways after %i ms",
    (delay) =>
      Effect.gen(function*() {
        const { failIdentify, grant, state } = yield* setUp(delay)
        let failures = 0
        state.connections = 0
        failIdentify(() => new Unreachable({ detail: `failure ${++failures}` }))
        yield* grant()
        assert.deepStrictEqual([yield* grant(), yield* grant()], [warning("failure 1"), warning("failure 1")])
      })
  )
})

describe("a renewal's warning", () => {
  it.effect("names a disconnected node in a grant's words, until it is back", () =>
    Effect.gen(function*() {
      const { grant, renewal, state } = yield* setUp(0)
      yield* grant()
      assert.isUndefined(yield* renewal)
      state.answer = "down"
      assert.strictEqual(yield* renewal, warning("n2 is not connected"))
      assert.strictEqual(yield* grant(), yield* renewal)
      state.answer = "ok"
      assert.isUndefined(yield* renewal)
    }))

  it.effect("names a node whose first connection failed after the grant", () =>
    Effect.gen(function*() {
      const { failIdentify, grant, renewal, state } = yield* setUp(10)
      state.connections = 0
      failIdentify(() => new Unreachable({ detail: "no connection to n2" }))
      assert.isUndefined(yield* grant())
      assert.strictEqual(yield* renewal, warning("no connection to n2"))
      state.connections++
      assert.isUndefined(yield* renewal)
    }))

  it.effect("keeps the grant's words for a frozen node whose first connection times out later", () =>
    Effect.gen(function*() {
      const { failIdentify, grant, renewal, state } = yield* setUp(10)
      state.connections = 0
      state.renewal = "silent"
      failIdentify(() => timeout)
      yield* grant()
      failIdentify(() => new Unreachable({ detail: "no connection to n2" }))
      assert.strictEqual(yield* grant(), warning("n2 does not answer"))
      assert.strictEqual(yield* renewal, warning("n2 does not answer"))
    }))

  it.effect("does not name a node that replies with errors", () =>
    Effect.gen(function*() {
      const { change, grant, renewal, state } = yield* setUp(0)
      state.answer = refusal
      change({ renew: () => Effect.fail(refusal) })
      assert.strictEqual(yield* grant(), warning(refusal.detail))
      assert.isUndefined(yield* renewal)
    }))
})
