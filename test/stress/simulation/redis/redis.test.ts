/**
 * Chosen histories of the Redis backend. `randomFaults.test.ts` runs the random ones.
 */
import { assert, describe, it } from "@effect/vitest"
import { historyOf, mutants } from "./mutants.ts"

Error.stackTraceLimit = 3

describe("the simulation of Redis", () => {
  it("the real scripts pass the histories in which mutants fail", () => {
    for (const each of mutants) {
      assert.deepStrictEqual(historyOf(each, each.seed).violations, [], `seed ${each.seed} of ${each.mix}`)
    }
  })
})
