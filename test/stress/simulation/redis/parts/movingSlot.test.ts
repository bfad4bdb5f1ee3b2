/**
 * The scripts keep their promises while a Cluster's slot moves.
 */
import { assert, describe, it } from "@effect/vitest"
import { sized } from "../../../../support/size.ts"
import { simulateCluster } from "./movingSlot.ts"

Error.stackTraceLimit = 3

describe("the simulation of a slot that moves", () => {
  it("the scripts keep the limit and lose no lease while a slot moves", () => {
    let renewed = 0
    for (let seed = 0; seed < sized({ whole: 300, sample: 2 }); seed++) {
      const { renewedInSteps, violation } = simulateCluster(seed)
      assert.isUndefined(violation, `seed ${seed}`)
      renewed += renewedInSteps
    }
    assert.isAbove(renewed, 0)
  }, 1_800_000)
})
