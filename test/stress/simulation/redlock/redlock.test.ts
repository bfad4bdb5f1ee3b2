/**
 * Redlock in many random histories.
 */
import { assert, describe, it } from "@effect/vitest"
import { sized } from "../../../support/size.ts"
import { mixes, type MixName } from "./mixes.ts"
import { simulate } from "./simulate.ts"

/** How many seeds of every mix. */
const seeds = Number(process.env["QUORUM_SEEDS"] ?? sized({ whole: 50, sample: 6 }))
const mixNames = Object.keys(mixes) as ReadonlyArray<MixName>

Error.stackTraceLimit = 3

describe("Redlock in random histories", () => {
  for (const name of mixNames) {
    it(`Redlock keeps its promises under the mix ${name}`, () => {
      const total = { acquired: 0, trustedWrites: 0 }
      for (let seed = 0; seed < seeds; seed++) {
        const { counts, violations } = simulate(seed, mixes[name])
        if (violations.length > 0) {
          const { history } = simulate(seed, mixes[name], { keepHistory: true })
          const lines = violations.map(({ at, detail, oracle }) => `${oracle} at ${at.toFixed(3)} ms: ${detail}`)
          assert.fail([`seed ${seed} of ${name} fails:`, ...lines, ...history].join("\n"))
        }
        for (const key of ["acquired", "trustedWrites"] as const) total[key] += counts[key]
      }
      // A simulation in which hardly anything is acquired would pass too.
      assert.isAbove(total.acquired, seeds)
      assert.isAbove(total.trustedWrites, seeds)
    })
  }
})
