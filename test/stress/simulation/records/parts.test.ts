/**
 * Permits and readers on versioned records, in many random histories.
 */
import { assert, describe, it } from "@effect/vitest"
import { sized } from "../../../support/size.ts"
import { recordsMixes } from "./model.ts"
import { simulateParts } from "./simulateParts.ts"

const seeds = sized({ whole: 500, sample: 1 })

Error.stackTraceLimit = 3

describe("parts on versioned records", () => {
  for (const [name, mix] of Object.entries(recordsMixes)) {
    it(`permits and read locks keep their promises under ${name}`, { timeout: 3_600_000 }, () => {
      const total: Record<string, number> = {}
      for (let seed = 0; seed < seeds; seed++) {
        const { counts, violations } = simulateParts(seed, mix)
        if (violations.length > 0) {
          const { history } = simulateParts(seed, mix, { keepHistory: true })
          assert.fail([`seed ${seed} of ${name}:`, JSON.stringify(violations[0]), ...history].join("\n"))
        }
        for (const [what, count] of Object.entries(counts)) total[what] = (total[what] ?? 0) + count
      }
      // A simulation in which hardly anything is held would pass too.
      assert.isAbove(total["acquired"]!, seeds)
      assert.isAbove(total["trustedWrites"]!, seeds)
    })
  }
})
