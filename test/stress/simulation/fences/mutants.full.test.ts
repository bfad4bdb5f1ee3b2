/**
 * The rules of a fence must detect code that is wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { withChange } from "../../../support/changedSources.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { mutants } from "./mutants.ts"
import { type Counter, inMemory, inRedis, rules, type Sources } from "./rules.ts"

const counters: Readonly<Record<string, (sources: Sources) => Effect.Effect<Counter>>> = {
  "in memory": inMemory,
  "in Redis": inRedis
}

for (const [where, counter] of Object.entries(counters)) {
  describe.skipIf(counter === inRedis && !isInstalled("redis-server"))(`a fence ${where}`, () => {
    const holds = (sources: Sources, rule: keyof typeof rules) =>
      Effect.runPromise(Effect.flatMap(counter(sources), rules[rule]))

    for (const mutant of mutants.filter((mutant) => mutant.where === where)) {
      it(`a rule fails if ${mutant.name}`, () =>
        withChange(mutant, async (load) => {
          const wrong: Sources = {
            Fence: await load("src/Fence.ts"),
            RedisFence: await load("src/fences/Redis.ts")
          }
          assert.isFalse(await holds(wrong, mutant.breaks))
        }))
    }
  })
}
