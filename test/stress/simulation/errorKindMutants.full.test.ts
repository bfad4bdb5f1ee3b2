/**
 * Code that fails with the wrong kind of error must be detected within 200 histories.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { TestClock } from "effect/testing"
import { type Library, verdictOf } from "../../Lock/giveUpHistories.ts"
import { type Change, withChange } from "./changedSources.ts"

const mutants: ReadonlyArray<Change & { readonly name: string }> = [
  {
    name: "a wait that ends just as a holder of the same process leaves is an outage",
    file: "internal/lock/verdict.ts",
    find: "if (queue.hasBeenHeldSince(place)) return contended(caller, \"WaitOver\")",
    replace: ""
  },
  {
    name: "a caller that does not wait treats any earlier caller as a holder",
    file: "internal/lock/acquire.ts",
    find: "if (failure !== undefined) return Effect.fail(failure)",
    replace: ""
  },
  {
    name: "an outage is reported although another holder was seen",
    file: "internal/lock/verdict.ts",
    find: "if (isRefused || queue.grant?.isInUse === true) return contended(caller, \"WaitOver\")",
    replace: ""
  }
]

describe("mutants of the choice between contention and outage", () => {
  for (const mutant of mutants) {
    it(`a history fails if ${mutant.name}`, () =>
      withChange(mutant, async (load) => {
        const library = {
          core: await load<Library["core"]>("src/index.ts"),
          memory: await load<Library["memory"]>("src/layers/Memory.ts")
        }
        for (let seed = 0; seed < 200; seed++) {
          const { wrong } = await Effect.runPromise(Effect.provide(verdictOf(library, seed), TestClock.layer()))
          if (wrong !== undefined) return
        }
        assert.fail(`200 histories passed although ${mutant.name}`)
      }))
  }
})
