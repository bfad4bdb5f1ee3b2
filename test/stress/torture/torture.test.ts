/** A sample of `npm run stress -- torture`: all backends side by side. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { showReplay, showReport } from "./report.ts"
import { seed, shortRun } from "./shortRun.ts"
import { testbeds } from "./testbeds.ts"
import { torture } from "./torture.ts"

// Most of the cost is starting processes. The sample of test/stress/topologies also restarts Redis and fails it over.
const onlyInFull = sized<ReadonlyArray<string>>({
  whole: [],
  sample: ["redis-forgetful", "redis-moving", "redis-also-lock"]
})

const millis = sized({ whole: shortRun.millis, sample: 8000 })

describe.concurrent("torture", () => {
  for (const testbed of testbeds.filter(({ name }) => !onlyInFull.includes(name))) {
    const isMissing = testbed.program !== undefined && !isInstalled(testbed.program)
    it.live.skipIf(isMissing)(
      `locks on ${testbed.name} pass the checker while workers and servers get random faults`,
      () =>
        Effect.gen(function*() {
          const report = yield* torture({ ...shortRun, testbed, millis, seed })
          const { counts, violations } = report
          const hasPassed = violations.length === 0 && counts.writes > 0
          assert.isTrue(hasPassed, hasPassed ? "" : `${showReport(report)}\n${showReplay(report, millis / 1000)}`)
        })
    )
  }
})
