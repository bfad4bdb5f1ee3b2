/** Both versions of Effect note the expected results, and log the same warnings. */
import { expect, it } from "vitest"
import { scenarios } from "./all.ts"
import { runOn } from "./scenario.ts"

for (const scenario of scenarios) {
  it(scenario.name, async () => {
    const on4 = await runOn(4, scenario)
    expect(on4.notes).toEqual(scenario.notes)
    expect(await runOn(3, scenario)).toEqual(on4)
  })
}
