/** The short form of `npm run stress -- topologies`: each once, all at the same time, in the same few processes. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { topologies } from "./topologies.ts"
import { faultsOf, programs, run } from "./trial.ts"

// Another one each day, and the same on the day that it failed.
const seed = process.env["EFFECT_LOCK_TOPOLOGIES_SEED"] ?? new Date().toISOString().slice(0, 10)

describe.skipIf(!isInstalled("redis-server"))("a counter under one lock", () => {
  it.live("is right in each topology, and nobody trusts the lock beside its holder", () =>
    Effect.gen(function*() {
      const children = yield* programs(3)
      const outcomes = yield* Effect.forEach(
        topologies,
        (topology) => run({ topology, seed, ttl: 10_000, increments: 12, isShort: true }, children),
        { concurrency: "unbounded" }
      )
      const faults = outcomes.flatMap((outcome) =>
        faultsOf(outcome).map((fault) => `${outcome.trial.topology.name}, seed ${seed}: ${fault}`)
      )
      assert.deepStrictEqual(faults, [])
    }).pipe(Effect.provide(NodeServices.layer)), 300_000)
})
