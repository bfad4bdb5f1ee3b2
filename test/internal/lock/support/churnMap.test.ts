import { assert, it } from "@effect/vitest"
import { ChurnMap } from "../../../../src/internal/lock/support/churnMap.ts"

it("a ChurnMap keeps its entries and their order through many deletions", () => {
  const [map, model] = [new ChurnMap<number, number>(), new Map<number, number>()]
  for (let step = 0; step < 200; step++) {
    for (const each of [map, model]) {
      each.set(step * 7 % 23, step)
      each.delete(step * 5 % 19)
    }
    assert.deepStrictEqual(
      [map.size, map.get(3), map.keys(), map.values()],
      [model.size, model.get(3), [...model.keys()], [...model.values()]]
    )
  }
})
