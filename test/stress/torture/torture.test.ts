/** The short form of `npm run stress -- torture`: every backend under fire, all at the same time, and a mutant that is caught. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { showReplay, showReport } from "./report.ts"
import { seed, shortRun } from "./shortRun.ts"
import { testbeds } from "./testbeds.ts"
import { torture } from "./torture.ts"

// Most of the cost is starting processes. The sample of test/stress/topologies also restarts Redis and fails it over.
const onlyInFull = sized<ReadonlyArray<string>>({ whole: [], sample: ["redis-forgetful", "redis-moving"] })

const millis = sized({ whole: shortRun.millis, sample: 8000 })

describe.concurrent("torture", () => {
  for (const testbed of testbeds.filter(({ name }) => !onlyInFull.includes(name))) {
    const isMissing = testbed.program !== undefined && !isInstalled(testbed.program)
    it.live.skipIf(isMissing)(`${testbed.name} keeps its promises under fire`, () =>
      Effect.gen(function*() {
        const report = yield* torture({ ...shortRun, testbed, millis, seed })
        const { counts, violations } = report
        const isWell = violations.length === 0 && counts.writes > 0
        assert.isTrue(isWell, isWell ? "" : `${showReport(report)}\n${showReplay(report, millis / 1000)}`)
      }), 600_000)
  }
})
