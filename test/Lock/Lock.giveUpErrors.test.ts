/**
 * A caller that gives up reports contention as contention and an outage as an outage, whenever its wait ends.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as core from "effect-lock"
import * as memory from "effect-lock/layers/Memory"
import { checkSeed } from "../support/giveUpHistories.ts"
import { sized } from "../support/size.ts"

describe("the error of a caller that gives up", () => {
  it.effect("a caller that gives up gets the error that matches the cause", () =>
    Effect.gen(function*() {
      const counts = { ran: 0, contention: 0, outage: 0 }
      const histories = sized({ whole: 10_000, sample: 400 })
      for (let seed = 0; seed < histories; seed++) {
        const { shown, reported, wrong } = yield* checkSeed({ core, memory }, seed)
        for (const each of reported) counts[each]++
        if (wrong !== undefined) assert.fail(`${wrong}\n${shown}`)
      }
      for (const [what, count] of Object.entries(counts)) assert.isAbove(count, histories / 10, what)
    }))
})
