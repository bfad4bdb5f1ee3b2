/** A sample of `npm run stress -- crowds`: smaller crowds, side by side, on the servers that every machine has. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { sample, scenarios } from "./counts.ts"
import { showReport } from "./report.ts"
import { type Testbed, testbeds, trial } from "./trial.ts"

// On PostgreSQL the distance and two connections make the queue. On Redis and NATS only the processor does, so there the
// default timeout would test the speed of this machine.
const withLongTimeouts = (testbed: Testbed): Testbed =>
  testbed.name === "postgresql" ? testbed : {
    ...testbed,
    start: Effect.map(testbed.start, ({ port, url }) => ({ port, url: `${url}?ttl=3m&operationTimeout=1m` }))
  }

// The scenario of jobs is left out: it takes over a minute, and is timed.
const short = scenarios.filter((name) => name !== "jobs")

describe.concurrent("crowds on a server that is 20 ms away", () => {
  for (const testbed of testbeds.filter(({ name }) => name !== "minio").map(withLongTimeouts)) {
    it.live.skipIf(!isInstalled(testbed.program))(
      `${testbed.name} serves crowds of callers without a failed call, a lost lock or a starved waiter`,
      () =>
        Effect.gen(function*() {
          // Only the waiting differs on a Cluster.
          const scenarios = testbed.name === "redis-cluster"
            ? sized({ whole: short, sample: ["busy" as const] })
            : short
          const report = yield* trial({ testbed, scenarios, distance: 20, size: sample, together: true })
          assert.deepStrictEqual(report.verdicts.flatMap(({ broken }) => broken), [], showReport(report))
        }),
      // PostgreSQL keeps the default timeout, which a starved machine can exceed.
      { retry: testbed.name === "postgresql" ? 2 : 0 }
    )
  }
})
