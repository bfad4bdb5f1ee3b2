/**
 * Rare histories that test the oracle of errors: it must accept the right kind of error, and report the wrong kind.
 */
import { assert, describe, it } from "@effect/vitest"
import { Simulation } from "effect-lock/testing"
import { withChange } from "../../support/changedSources.ts"
import { withStaleOutage } from "./outageMutants.ts"
import { recordsModel } from "./records/model.ts"
import { redisMixes } from "./redis/mixes.ts"
import * as Parts from "./redis/parts/simulate.ts"

describe("a caller whose unanswered grant is drained reports contention", () => {
  const mix = { drain: 0.9, lostReply: 0.5, pause: 0.3 }

  it.each([
    { name: "the model server", seed: 20, model: undefined },
    { name: "versioned records", seed: 3, model: recordsModel() }
  ])("on $name", ({ model, seed }) => {
    const { counts, violations } = Simulation.simulate(seed, mix, { processes: 1, rounds: 1, model })
    assert.isAbove(counts.contended, 0)
    assert.deepStrictEqual(violations, [])
  })
})

describe("a caller that is queued behind a failed attempt", () => {
  it.each(
    [
      { reply: "a grant", seed: 27, mix: "redis/rates", rounds: 3 },
      { reply: "a refusal", seed: 89, mix: "redis/network", rounds: 2 }
    ] as const
  )("reports the outage even if a caller outside the queue got $reply", ({ mix, rounds, seed }) => {
    const { counts, violations } = Parts.simulate(seed, redisMixes[mix], { rounds })
    assert.isAbove(counts.outages, 0)
    assert.deepStrictEqual(violations, [])
  })

  it("control: a queue that keeps its outage after a reply to its head is detected", () =>
    withChange(withStaleOutage, async (load) => {
      const { simulate } = await load<typeof Parts>("test/stress/simulation/redis/parts/simulate.ts")
      const reportsStaleOutage = (seed: number) =>
        simulate(seed, redisMixes["redis/network"]).violations.some(({ detail }) => detail.includes("an outage"))
      const failingSeed = Array.from({ length: 200 }, (_, seed) => seed).find(reportsStaleOutage)
      assert.isDefined(failingSeed)
      assert.deepStrictEqual(Parts.simulate(failingSeed, redisMixes["redis/network"]).violations, [])
    }))
})
