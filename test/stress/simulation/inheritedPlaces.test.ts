/**
 * The simulations reach callers that get their lock under the owner id of a caller that gave up. Otherwise they would
 * pass whatever those callers do.
 */
import { assert, describe, it } from "@effect/vitest"
import { historyOf, reportOf } from "./simulations.ts"

const mixes = [
  "healthy",
  "unanswered",
  "everything",
  "takeover",
  "files/kills",
  "records/everything",
  "records-parts/everything",
  "redis/everything",
  "redis-parts/healthy"
]
const shape = { processes: 3, rounds: 3 }
const maxSeeds = 100
const minSuccessors = 5

Error.stackTraceLimit = 3

describe("callers that inherit an owner id", () => {
  for (const name of mixes) {
    it(`get the lock, and keep its promises, under the mix ${name}`, async () => {
      let successors = 0
      for (let seed = 0; seed < maxSeeds && successors < minSuccessors; seed++) {
        const { counts, violations } = await historyOf(name, seed, shape)
        if (violations.length > 0) assert.fail(await reportOf(name, seed, shape))
        successors += counts.inherited ?? 0
      }
      assert.isAtLeast(successors, minSuccessors)
    })
  }
})
