/** A sample of `npm run stress -- ticks`: a round of each fault, on Redis. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { testbeds } from "../torture/testbeds.ts"
import { showReport } from "./report.ts"
import { trial } from "./trial.ts"

// The default changes daily, so a failure can be repeated on the same day.
const seed = process.env["EFFECT_LOCK_TICKS_SEED"] ?? new Date().toISOString().slice(0, 10)
const redis = testbeds.find(({ name }) => name === "redis")!

describe.skipIf(!isInstalled("redis-server"))("a job with a cron schedule", () => {
  it.live(
    "each tick runs once or is logged as missed, while machines are killed, paused and replaced",
    () =>
      Effect.gen(function*() {
        const faults = ["kill", "terminate", "stop", "stop-bystander", "deploy", "down"] as const
        const report = yield* trial({ testbed: redis, seed, faults, jobs: 2, every: 3 })
        assert.deepStrictEqual(report.wrong, [], `seed ${seed}\n${showReport(report)}`)
      })
  )
})
