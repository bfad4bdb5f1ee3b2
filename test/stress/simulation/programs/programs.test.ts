/**
 * The features together, in generated programs. More of them: `npm run stress -- sim --mix programs --seeds 50000`.
 */
import { assert, describe, it } from "@effect/vitest"
import { check, storyOf } from "./check.ts"

const seeds = 250

Error.stackTraceLimit = 0

describe("generated programs", () => {
  for (const backend of ["memory", "records"] as const) {
    it(`generated programs keep the manual's promises on ${backend}`, () => {
      const seen = new Set<string>()
      for (let seed = 0; seed < seeds; seed++) {
        const verdict = check(seed, backend)
        const { history: { calls, holdings }, violation } = verdict
        if (violation !== undefined) {
          assert.fail([`seed ${seed} breaks: ${violation.rule}`, violation.detail, ...storyOf(verdict)].join("\n"))
        }
        for (const { outcome } of calls) seen.add(outcome)
        for (const { loss } of holdings) seen.add(loss?.reason ?? "Released")
        if (new Set(holdings.map(({ lease }) => lease.ownerId)).size < holdings.length) seen.add("handed over")
      }
      // Programs in which nothing happens would pass too.
      assert.includeMembers(
        [...seen],
        [...["granted", "None", "WaitOver", "Self", "LockBackendError", "interrupted"], ...[
          "Released",
          "Expired",
          "Gone",
          "BackendClosed",
          "handed over"
        ]]
      )
    })
  }
})
