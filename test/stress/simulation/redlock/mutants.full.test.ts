/**
 * The simulation of Redlock must detect code that is wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { withChange } from "../../../support/changedSources.ts"
import { everyNth } from "../../../support/size.ts"
import type * as Breaks from "./breaks.ts"
import { mixes, type MixName } from "./mixes.ts"
import { mutants } from "./mutants.ts"
import type * as Pauses from "./pauses.ts"
import type * as Races from "./races.ts"
import type * as Simulate from "./simulate.ts"

/** Each mutant must fail within this many seeds of its mix. */
const maxSeeds = 120

const isMixName = (name: string): name is MixName => name in mixes

Error.stackTraceLimit = 3

describe("mutants of Redlock", () => {
  for (const mutant of everyNth(4, mutants)) {
    it(`a history of ${mutant.mix} fails if ${mutant.name}`, () =>
      withChange(mutant, async (load) => {
        const { simulate } = await load<typeof Simulate>("test/stress/simulation/redlock/simulate.ts")
        const { simulateBreaks } = await load<typeof Breaks>("test/stress/simulation/redlock/breaks.ts")
        const { simulatePauses } = await load<typeof Pauses>("test/stress/simulation/redlock/pauses.ts")
        const { simulateRace } = await load<typeof Races>("test/stress/simulation/redlock/races.ts")
        const histories = { breaks: simulateBreaks, pauses: simulatePauses, races: simulateRace }
        const { mix } = mutant
        for (let seed = 0; seed < maxSeeds; seed++) {
          const { violations } = isMixName(mix) ? simulate(seed, mixes[mix]) : histories[mix](seed, 3)
          if (violations.length > 0) return
        }
        assert.fail(`${maxSeeds} seeds of ${mutant.mix} passed although ${mutant.name}`)
      }))
  }
})
