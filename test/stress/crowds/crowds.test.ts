/** A sample of `npm run crowds`: smaller crowds, side by side, on the servers that every machine has. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { sample, scenarios } from "./counts.ts"
import { showReport } from "./report.ts"
import { type Ground, grounds, trial } from "./trial.ts"

// On PostgreSQL the distance and two connections make the queue. On Redis and NATS only the processor does, so there the
// default timeout would test the speed of this machine.
const patient = (ground: Ground): Ground =>
  ground.name === "postgresql" ? ground : {
    ...ground,
    start: Effect.map(ground.start, ({ port, url }) => ({ port, url: `${url}?ttl=3m&operationTimeout=1m` }))
  }

// The machine that stands by takes long to see that the jobs have run.
const short = scenarios.filter((name) => name !== "jobs")

describe.concurrent("crowds on a server that is 20 ms away", () => {
  for (const ground of grounds.filter(({ name }) => name !== "minio").map(patient)) {
    it.live.skipIf(!isInstalled(ground.program))(
      `nothing collapses and nobody starves on ${ground.name}`,
      () =>
        Effect.gen(function*() {
          // Only the waiting differs on a Cluster.
          const scenarios = ground.name === "redis-cluster" ? sized({ whole: short, sample: ["busy" as const] }) : short
          const report = yield* trial({ ground, scenarios, distance: 20, size: sample, together: true })
          assert.deepStrictEqual(report.verdicts.flatMap(({ broken }) => broken), [], showReport(report))
        })
    )
  }
})
