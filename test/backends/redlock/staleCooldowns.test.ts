/** Who removes a node's copy of a cooldown, and on what evidence, on fake nodes. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { TestClock } from "effect/testing"
import * as Acquire from "../../../src/backends/redlock/acquire.ts"
import type { NodeRecord, QuorumNode } from "../../../src/backends/redlock/node.ts"
import * as RenewAndRelease from "../../../src/backends/redlock/renewAndRelease.ts"
import { budget, clock, quorumOf, record, ttl } from "./fakeNodes.ts"

const free = undefined

/** Nodes that each store the lease or cooldown of one of `owners`. A break changes `stored`. */
const setUp = Effect.fnUntraced(function*(owners: ReadonlyArray<string | undefined>) {
  const stored = [...owners]
  const { nodes, quorum } = yield* quorumOf(owners.map(() => "ok"))
  nodes.forEach(({ node }, index) => {
    const read = (): NodeRecord | undefined => {
      const ownerId = stored[index]
      if (ownerId === undefined) return undefined
      return ownerId.startsWith("closed:") ? { ...record, ownerId, isDraining: true } : { ...record, ownerId }
    }
    const grant = node.take
    const storing: Partial<QuorumNode> = {
      take: (...args) => {
        const found = read()
        return found === undefined ? grant(...args) : Effect.succeed({ _tag: "Held", record: found, clock })
      },
      inspect: () => Effect.sync(read),
      break: ({ ownerId }) =>
        Effect.sync(() => {
          const isFound = stored[index] === ownerId
          if (isFound) stored[index] = free
          return isFound
        })
    }
    Object.assign(node, storing)
  })
  const settled = <A, E>(self: Effect.Effect<A, E>) => Effect.tap(self, TestClock.adjust("5 seconds"))
  const attempt = (willWait: boolean) =>
    settled(Acquire.tryAcquire(quorum, { key: "k", ownerId: "me", ttl, metadata: {}, willWait, budget }))
  const inspect = (strayCooldowns?: "report" | "repair") =>
    Effect.map(
      settled(RenewAndRelease.inspect(quorum, { key: "k", budget, strayCooldowns })),
      (holders) => holders.map(({ ownerId }) => ownerId)
    )
  return { attempt, inspect, nodes, stored }
})

describe("ended cooldowns on a majority of nodes", () => {
  const scenes = [[[free, "closed:a", "closed:b"]], [["closed:a", "closed:b", "closed:c"]]]

  it.effect.each(scenes)("don't refuse a caller that does not wait: %j", ([owners]) =>
    Effect.gen(function*() {
      const { attempt, stored } = yield* setUp(owners!)
      assert.strictEqual((yield* attempt(false))._tag, "Acquired")
      assert.deepStrictEqual(stored, [free, free, free])
    }))

  it.effect.each(scenes)("refuse a waiter only once: %j", ([owners]) =>
    Effect.gen(function*() {
      const { attempt } = yield* setUp(owners!)
      assert.deepStrictEqual([(yield* attempt(true))._tag, (yield* attempt(true))._tag], ["Held", "Acquired"])
    }))
})

describe("a read", () => {
  it.effect("removes an ended cooldown only if it asks for a repair", () =>
    Effect.gen(function*() {
      const { inspect, stored } = yield* setUp(["closed:new", "closed:new", "closed:old"])
      assert.deepStrictEqual(yield* inspect(), ["closed:new"])
      assert.deepStrictEqual(yield* inspect("report"), ["closed:new", "closed:old"])
      assert.strictEqual(stored[2], "closed:old")
      assert.deepStrictEqual(yield* inspect("repair"), ["closed:new"])
      assert.deepStrictEqual(stored, ["closed:new", "closed:new", free])
    }))

  it.effect("reports each stray cooldown once, but no stray lease and no cooldown that is being stored", () =>
    Effect.gen(function*() {
      const strays = yield* setUp(["closed:a", "closed:a", "closed:b", "c", free])
      assert.deepStrictEqual(yield* strays.inspect("report"), ["closed:a", "closed:b"])
      const storing = yield* setUp(["closed:a", "a", "a"])
      assert.deepStrictEqual(yield* storing.inspect("report"), ["a"])
    }))
})

describe("a cooldown on one node of three", () => {
  it.effect.each([
    { why: "another node still has its lease", second: "a", state: {} },
    { why: "another node is down", second: free, state: { answer: "down" } },
    { why: "another node has restarted and may not vote", second: free, state: { uptime: 0 } }
  ])("stays if $why", ({ second, state }) =>
    Effect.gen(function*() {
      const { attempt, inspect, nodes, stored } = yield* setUp(["closed:a", second, free])
      Object.assign(nodes[1]!.state, state)
      yield* inspect("repair")
      for (const willWait of [false, true]) assert.strictEqual((yield* attempt(willWait))._tag, "Held")
      assert.strictEqual(stored[0], "closed:a")
    }))
})
