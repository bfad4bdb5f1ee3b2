/** An attempt can end before a distant node has identified itself. That node's vote is then never requested. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber } from "effect"
import { TestClock } from "effect/testing"
import type { QuorumNode } from "../../../src/backends/redlock/node.ts"
import { granted } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { quorumOf, tryAcquire } from "./fakeNodes.ts"

const afterCancelledVote = Effect.gen(function*() {
  const { nodes, quorum } = yield* quorumOf(["held", "held", "held"])
  const { node, takes } = nodes[2]!
  const { identify, take } = node
  const distant: Partial<QuorumNode> = {
    identify: (timeout) => Effect.delay(identify(timeout), 10),
    take: (request, timeout) => Effect.delay(take(request, timeout), 10)
  }
  Object.assign(node, distant)
  const attempt = Effect.forkChild(tryAcquire(quorum), immediately).pipe(
    Effect.tap(TestClock.adjust("1 second")),
    Effect.flatMap(Fiber.join)
  )
  assert.strictEqual((yield* attempt)._tag, "Held")
  assert.isEmpty(takes)
  for (const { state } of nodes) state.answer = "ok"
  return { attempt, nodes }
})

describe("a healthy node whose vote was cancelled", () => {
  it.effect("is not reported as failed at the next grant", () =>
    Effect.gen(function*() {
      const { attempt } = yield* afterCancelledVote
      assert.isUndefined(granted(yield* attempt).degraded)
    }))

  it.effect("completes the majority if another node is down", () =>
    Effect.gen(function*() {
      const { attempt, nodes } = yield* afterCancelledVote
      nodes[0]!.state.answer = "down"
      assert.strictEqual((yield* attempt)._tag, "Acquired")
    }))
})
