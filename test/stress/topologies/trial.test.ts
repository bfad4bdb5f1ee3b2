import { assert, describe, it } from "@effect/vitest"
import type { Hold } from "../../../src/cli/drill/history.ts"
import { classifyOverlaps } from "./trial.ts"

const hold = (id: string, grantedAt: number, endedAt: number): Hold => ({
  id,
  key: "k",
  worker: id,
  token: 1n,
  askedAt: grantedAt - 1,
  grantedAt,
  deadline: 1000,
  endedAt
})

describe("overlaps", () => {
  it("an overlap is excused only if the first lock was requested before the server recovered", () => {
    const upheavals = [{ from: 50, to: 60 }]
    const both = (...holds: ReadonlyArray<Hold>) => {
      const { excused, found } = classifyOverlaps(holds, upheavals)
      return [found.length, excused]
    }
    assert.deepStrictEqual(both(hold("a", 0, 100), hold("b", 40, 45)), [1, 0])
    assert.deepStrictEqual(both(hold("a", 40, 100), hold("b", 70, 80)), [0, 1])
    assert.deepStrictEqual(both(hold("a", 62, 100), hold("b", 70, 80)), [1, 0])
  })
})
