import { assert, describe, it } from "@effect/vitest"
import { overlapsOf } from "../../../src/cli/drill/checker.ts"
import type { Hold } from "../../../src/cli/drill/history.ts"

const hold = (id: string, grantedAt: number, endedAt: number | undefined, deadline = 1000): Hold => ({
  id,
  key: "k",
  worker: id,
  token: 1n,
  askedAt: grantedAt - 1,
  grantedAt,
  deadline,
  ...(endedAt === undefined ? {} : { endedAt })
})

describe("overlaps", () => {
  it("overlaps are found between any two holds, unless the first one's trust had ended", () => {
    const count = (...holds: ReadonlyArray<Hold>) => overlapsOf(holds).length
    assert.strictEqual(count(hold("a", 0, 10), hold("b", 10, 20), hold("c", 20, 30)), 0)
    assert.strictEqual(count(hold("b", 9, 20), hold("a", 0, 10)), 1)
    assert.strictEqual(count(hold("a", 0, 100), hold("b", 10, 20), hold("c", 20, 30)), 2)
    assert.strictEqual(count(hold("a", 0, undefined, 10), hold("b", 10, 20)), 0)
    assert.strictEqual(count(hold("a", 0, undefined, 11), hold("b", 10, 20)), 1)
  })
})
