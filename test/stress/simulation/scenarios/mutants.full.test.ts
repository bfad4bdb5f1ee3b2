/**
 * Each scenario must detect code that is wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import type * as Package from "effect-lock"
import { TestClock } from "effect/testing"
import { withChange } from "../../../support/changedSources.ts"
import { mutants } from "./mutants.ts"
import { scenarios, type Sources } from "./scenarios.ts"

describe("mutants of the features that are built on locks", () => {
  for (const mutant of mutants) {
    it(`a scenario fails if ${mutant.name}`, () =>
      withChange(mutant, async (load) => {
        const wrong: Sources = {
          ...(await load<typeof Package>("src/index.ts")),
          Memory: await load("src/layers/Memory.ts")
        }
        const played = Effect.provide(Effect.scoped(scenarios[mutant.breaks].play(wrong)), TestClock.layer())
        assert.isFalse(await Effect.runPromise(played))
      }))
  }
})
