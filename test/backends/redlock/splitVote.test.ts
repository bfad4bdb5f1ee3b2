/** Which refused callers try again, and for how long, on fake nodes. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Fiber } from "effect"
import { TestClock } from "effect/testing"
import * as Acquire from "../../../src/backends/redlock/acquire.ts"
import type { QuorumNode } from "../../../src/backends/redlock/node.ts"
import { immediately } from "../../support/immediately.ts"
import { budget, clock, quorumOf, record, release, tryAcquire, ttl } from "./fakeNodes.ts"

interface Scene {
  /** How many milliseconds ago the other owners took their nodes. */
  readonly age?: number
  /** The first try of "me" that finds the other owners gone. */
  readonly freeFrom?: number
  readonly roundTrip?: number
  readonly willWait?: boolean
}

/** Starts an attempt of the owner "me". Each node has one of `owners`, or is free. */
const start = Effect.fnUntraced(function*(owners: ReadonlyArray<string | undefined>, scene: Scene = {}) {
  const { age = 0, freeFrom = Infinity, roundTrip = 0, willWait = false } = scene
  const { nodes, quorum } = yield* quorumOf(owners.map(() => "ok"), { nodeTimeout: 1000 })
  yield* Effect.andThen(tryAcquire(quorum, "before"), release(quorum, false, "before"))
  nodes.forEach(({ node, releases, takes }, index) => {
    takes.length = releases.length = 0
    const [ownerId, grant] = [owners[index], node.take]
    const take: QuorumNode["take"] = (request, timeout) => {
      const granted = grant(request, timeout)
      const reply: typeof granted = ownerId === undefined || request.attempt >= freeFrom
        ? granted
        : Effect.succeed({ _tag: "Held", record: { ...record, ownerId, since: clock / 1000 - age }, clock })
      return roundTrip === 0 ? reply : Effect.delay(reply, roundTrip)
    }
    Object.assign(node, { take })
  })
  const attempt = Acquire.tryAcquire(quorum, { key: "k", ownerId: "me", ttl, metadata: {}, willWait, budget })
  const fiber = yield* Effect.forkChild(Effect.zip(attempt, Clock.currentTimeMillis), immediately)
  const outcome = Effect.gen(function*() {
    yield* TestClock.adjust("1 minute")
    const [{ _tag }, endedAt] = yield* Fiber.join(fiber)
    return { _tag, endedAt, tries: nodes[0]!.takes.length }
  })
  return { fiber, nodes, outcome, quorum }
})

describe("a refused caller", () => {
  it.effect.each<readonly [string, ReadonlyArray<string | undefined>, Scene, boolean]>([
    ["has the smallest owner id in a split vote", [undefined, "x", "y"], {}, true],
    ["has the smallest owner id in a tie", [undefined, undefined, "x", "x"], {}, true],
    ["has a rival with a smaller owner id", [undefined, "x", "a"], {}, false],
    ["has won no node", ["x", "y", "z"], {}, false],
    ["finds a holder on a majority", [undefined, "x", "x"], {}, false],
    ["finds a holder beside another try", [undefined, "y", "x", "x", "x"], {}, false],
    ["finds the old records of crashed callers", [undefined, "x", "y"], { age: 1500 }, false],
    ["will poll anyway", [undefined, "x", "y"], { willWait: true }, false],
    ["has too little time for another vote", [undefined, "x", "y"], { roundTrip: 400 }, false]
  ])("tries again only if it must: one that %s", ([, owners, scene, triesAgain]) =>
    Effect.gen(function*() {
      const { _tag, tries } = yield* (yield* start(owners, { ...scene, freeFrom: 2 })).outcome
      assert.deepStrictEqual([_tag, tries], triesAgain ? ["Acquired", 2] : ["Held", 1])
    }))

  it.effect("releases each try under its own number, so that a late release can't undo the next", () =>
    Effect.gen(function*() {
      const { nodes: [free], outcome } = yield* start([undefined, "x", "y"], { freeFrom: 3, roundTrip: 10 })
      assert.strictEqual((yield* outcome)._tag, "Acquired")
      assert.deepStrictEqual(free!.takes.map(({ attempt }) => attempt), [1, 2, 3])
      assert.deepStrictEqual(free!.releases.map(({ attempt }) => attempt), [1, 2])
    }))

  it.effect.each([1, 30, 200])(
    "is refused within its budget if the rivals stay, at %i ms a vote",
    (roundTrip) =>
      Effect.gen(function*() {
        const { outcome, quorum } = yield* start([undefined, "x", "y"], { roundTrip })
        const { _tag, endedAt, tries } = yield* outcome
        assert.strictEqual(_tag, "Held")
        assert.isAbove(tries, 1)
        assert.isBelow(endedAt, Duration.toMillis(budget))
        assert.strictEqual(quorum.candidacies.size, 0)
      })
  )

  it.effect("does not sleep on a clock that stands still", () =>
    Effect.gen(function*() {
      const { _tag, endedAt } = yield* (yield* start([undefined, "x", "y"])).outcome
      assert.deepStrictEqual([_tag, endedAt], ["Held", 0])
    }))

  it.effect.each(["interrupted", "released"])(
    "sends no further try once it is %s during a pause",
    (event) =>
      Effect.gen(function*() {
        const { fiber, nodes: [free], quorum } = yield* start([undefined, "x", "y"], { freeFrom: 3, roundTrip: 10 })
        yield* TestClock.adjust(25)
        assert.deepStrictEqual(free!.releases.map(({ attempt }) => attempt), [1, 2])
        yield* event === "interrupted" ? Fiber.interrupt(fiber) : release(quorum)
        yield* TestClock.adjust("1 minute")
        assert.lengthOf(free!.takes, 2)
        assert.strictEqual(quorum.stragglers.size, 0)
      })
  )
})
