/** The programs with misbehaving work must detect code that is wrong on purpose. */
import { assert, describe, it } from "@effect/vitest"
import { withChange } from "../../../../support/changedSources.ts"
import { checkHistory } from "./checker.ts"
import { mutants } from "./mutants.ts"
import { generate } from "./program.ts"
import type * as Run from "./run.ts"

/** Each mutant is found within so many programs. */
const maxSeeds = 2500

Error.stackTraceLimit = 0

describe("mutants in programs whose work misbehaves", () => {
  for (const mutant of mutants) {
    it(`a program fails if ${mutant.name}`, () =>
      withChange(mutant, async (load) => {
        const { run } = await load<typeof Run>("test/stress/simulation/programs/work/run.ts")
        for (let seed = 0; seed < maxSeeds; seed++) {
          const violations = checkHistory(await run(generate(seed, "memory")))
          if (violations.some(({ rule }) => rule.startsWith(mutant.rule))) return
        }
        assert.fail(`${maxSeeds} programs passed although ${mutant.name}`)
      }))
  }
})
