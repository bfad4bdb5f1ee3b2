/**
 * The test of the simulation of Redis: scripts that are wrong on purpose, which it must notice.
 */
import { assert, describe, it } from "@effect/vitest"
import { changed, mutants } from "../../../backends/redis/scriptMutants.ts"
import { sized } from "../../../support/size.ts"
import { historyOf, type Shown, shown } from "./mutants.ts"

/** A sample begins with what is known to show it; whatever has changed since, it is shown within so many. */
const from = sized({ whole: () => 0, sample: ({ seed }: Shown) => seed })
const mostSeeds = 1000

Error.stackTraceLimit = 3

describe("the simulation of Redis", () => {
  for (const each of shown) {
    const { mix: name, name: mutant } = each
    it(`notices, under ${name}, that ${mutant}`, () => {
      const wrong = changed(mutants.find((each) => each.name === mutant)!)
      for (let seed = from(each); seed < from(each) + mostSeeds; seed++) {
        const violation = historyOf(each, seed, wrong).violations[0]
        if (violation === undefined) continue
        assert.deepStrictEqual(historyOf(each, seed).violations, [], "the scripts as they are")
        return
      }
      assert.fail(`${mostSeeds} seeds of ${name} passed although ${mutant}`)
    })
  }
})
