/**
 * The features together, in generated programs. More of them: `npm run stress -- sim --mix programs --seeds 50000`.
 */
import { assert, describe, it } from "@effect/vitest"
import { sized } from "../../../support/size.ts"
import type { LockRequest } from "./program.ts"
import { check, checkWithPromises, storyOf, type Verdict } from "./verdict.ts"

const seeds = 250

Error.stackTraceLimit = 0

const passed = (verdict: Verdict): Verdict["history"] => {
  const { history, program: { seed }, violation } = verdict
  if (violation === undefined) return history
  return assert.fail([`seed ${seed} breaks: ${violation.rule}`, violation.detail, ...storyOf(verdict)].join("\n"))
}

const kindOf = ({ isPromise }: LockRequest): string => isPromise ? "promise" : "Effect"

describe("generated programs", () => {
  for (const backend of ["memory", "records"] as const) {
    it(`generated programs keep the manual's promises on ${backend}`, () => {
      const covered = new Set<string>()
      for (let seed = 0; seed < seeds; seed++) {
        const { calls, holdings } = passed(check(seed, backend))
        for (const { outcome } of calls) covered.add(outcome)
        for (const { loss } of holdings) covered.add(loss?.reason ?? "Released")
        if (new Set(holdings.map(({ lease }) => lease.ownerId)).size < holdings.length) covered.add("handed over")
      }
      // Programs in which nothing happens would pass too.
      assert.includeMembers(
        [...covered],
        [
          "granted",
          "None",
          "WaitOver",
          "Self",
          "LockBackendError",
          "interrupted",
          "Released",
          "Expired",
          "Gone",
          "BackendClosed",
          "handed over"
        ]
      )
    })

    it(`so do those that go through promises on ${backend}`, async () => {
      const covered = new Set<string>()
      for (let seed = 0; seed < sized({ whole: 2000, sample: seeds }); seed++) {
        const { calls, holdings } = passed(await checkWithPromises(seed, backend))
        for (const { ask, outcome, own } of calls) {
          if (ask.isPromise) covered.add(outcome)
          for (const outer of own.known) covered.add(`${kindOf(ask)} in ${kindOf(outer.call.ask)}`)
        }
        for (const { call, loss } of holdings) if (call.ask.isPromise && loss) covered.add("lost")
      }
      assert.includeMembers([...covered], ["granted", "None", "WaitOver", "Self", "interrupted", "lost"])
      assert.includeMembers([...covered], ["promise in promise", "promise in Effect", "Effect in promise"])
    })
  }
})
