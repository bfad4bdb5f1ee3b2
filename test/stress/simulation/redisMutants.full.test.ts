/**
 * The test of the simulation of Redis: scripts that are wrong on purpose, which it must notice.
 */
import { assert, describe, it } from "@effect/vitest"
import { Simulation } from "effect-lock/testing"
import type { Texts } from "../../backends/redis/scriptChecks.ts"
import { changed, mutants } from "../../backends/redis/scriptMutants.ts"
import { sized } from "../../support/size.ts"
import { redisMixes } from "./redisMixes.ts"
import { redisModel } from "./redisModel.ts"

/** A mutant by its name, and the history that shows it. */
interface Shown {
  readonly name: string
  readonly mix: keyof typeof redisMixes
  /** So many processes make so many calls. */
  readonly size: number
  readonly seed: number
}

// That a renewal keeps the counter alive, the test of the scripts shows alone: it matters after two days with one lease.
const shown: ReadonlyArray<Shown> = [
  { name: "a release does not store the token it gave", mix: "redis/windows", size: 2, seed: 8 },
  { name: "tokens are minted from the clock alone", mix: "redis/windows", size: 2, seed: 0 },
  { name: "the usual release mints from the clock alone", mix: "redis/windows", size: 2, seed: 8 },
  { name: "the counter keeps the first token of a grant only", mix: "redis/healthy", size: 3, seed: 38 },
  { name: "the usual release grants a token of the last holder's", mix: "redis/healthy", size: 3, seed: 0 },
  { name: "a closed lock is open at once", mix: "redis/healthy", size: 2, seed: 21 },
  { name: "the dead may queue", mix: "redis/inboxes", size: 2, seed: 50 },
  { name: "who is given the lock is not told", mix: "redis/healthy", size: 2, seed: 2 }
]

/** A sample begins with what is known to show it; whatever has changed since, it is shown within so many. */
const from = sized({ whole: () => 0, sample: ({ seed }: Shown) => seed })
const mostSeeds = 1000

Error.stackTraceLimit = 3

describe("the simulation of Redis", () => {
  for (const each of shown) {
    const { mix: name, size, name: mutant } = each
    it(`notices, under ${name}, that ${mutant}`, () => {
      const { mix, weather } = redisMixes[name]
      const simulate = (seed: number, wrong?: Texts) =>
        Simulation.simulate(seed, mix, {
          processes: size,
          rounds: size === 2 ? 1 : size,
          model: redisModel(weather, wrong)
        })
      const wrong = changed(mutants.find((each) => each.name === mutant)!)
      for (let seed = from(each); seed < from(each) + mostSeeds; seed++) {
        const violation = simulate(seed, wrong).violations[0]
        if (violation === undefined) continue
        process.stdout.write(`${mutant}: seed ${seed}, ${violation.oracle}: ${violation.detail}\n`)
        assert.deepStrictEqual(simulate(seed).violations, [], "the scripts as they are")
        return
      }
      assert.fail(`${mostSeeds} seeds of ${name} passed although ${mutant}`)
    })
  }
})
