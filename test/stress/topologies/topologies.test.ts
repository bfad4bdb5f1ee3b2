/** A sample of `npm run stress -- topologies`: all topologies run once, side by side, in the same few processes. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { topologies } from "./topologies.ts"
import { faultsOf, programs, run } from "./trial.ts"

// The default changes daily, so a failure can be repeated on the same day.
const seed = process.env["EFFECT_LOCK_TOPOLOGIES_SEED"] ?? new Date().toISOString().slice(0, 10)

describe.skipIf(!isInstalled("redis-server"))("a counter under one lock", () => {
  it.live(
    "no topology loses an increment, and holders overlap only after the server has lost a lock",
    () =>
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
      }).pipe(Effect.provide(NodeServices.layer))
  )
})
