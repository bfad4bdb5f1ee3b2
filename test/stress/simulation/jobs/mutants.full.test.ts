/**
 * The simulation of jobs must detect code that is wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { withChange } from "../../../support/changedSources.ts"
import { sized } from "../../../support/size.ts"
import type { Version } from "./history.ts"
import { mutants } from "./mutants.ts"
import { jobMixes, simulateJob } from "./simulate.ts"

/** Each mutant is found within so many histories of its mix. */
const maxSeeds = 150

Error.stackTraceLimit = 0

describe("mutants of jobs", () => {
  for (const mutant of sized({ whole: mutants, sample: mutants.slice(0, 1) })) {
    it(`a history fails if ${mutant.name}`, () =>
      withChange(mutant, async (load) => {
        const version: Version = { core: await load("src/index.ts"), records: await load("src/layers/Records.ts") }
        for (let seed = 0; seed < maxSeeds; seed++) {
          const { violations } = simulateJob(seed, jobMixes[mutant.mix]!, version)
          if (violations.some(({ oracle }) => oracle === mutant.oracle)) return
        }
        assert.fail(`${maxSeeds} histories passed although ${mutant.name}`)
      }))
  }
})
