import { assert, it } from "@effect/vitest"
import { withChange } from "../../../support/changedSources.ts"
import { sized } from "../../../support/size.ts"
import { mutants } from "./mutants.ts"
import * as Simulation from "./simulate.ts"

const seeds = Array.from({ length: sized({ whole: 3000, sample: 150 }) }, (_, index) => index + 1)

it("no two owners' receipts are valid at once, unless the first was released or broken", () => {
  const histories = seeds.map(Simulation.simulate)
  assert.deepStrictEqual(histories.flatMap(({ violations }) => violations), [])
  const claims = histories.flatMap(({ claims }) => claims)
  const ordinary = claims.filter(({ who }) => who.startsWith("id")).length
  assert.isAbove(ordinary, seeds.length, "ordinary leases")
  assert.isAbove(claims.length - ordinary, 5 * seeds.length, "receipts")
})

it.each([1, 2])("seed %i repeats its history", (seed) => {
  assert.deepStrictEqual(Simulation.simulate(seed), Simulation.simulate(seed))
})

for (const mutant of mutants) {
  it(`the simulation detects that ${mutant.name}`, () =>
    withChange(mutant, async (load) => {
      const { simulate } = await load<typeof Simulation>("test/stress/simulation/persistent/simulate.ts")
      assert.isTrue(seeds.some((seed) => simulate(seed).violations.length > 0))
    }))
}
