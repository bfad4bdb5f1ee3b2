/**
 * The simulations of parts must detect scripts that are wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { everyNth, sized } from "../../../../support/size.ts"
import { redisMixes } from "../mixes.ts"
import { simulateCluster } from "./movingSlot.ts"
import { changed, mutants } from "./mutants.ts"
import { simulate } from "./simulate.ts"

/** The search begins at the seed that is known to detect a mutant, and tries this many. */
const mostSeeds = 1000

Error.stackTraceLimit = 3

describe("mutants of the scripts of parts", () => {
  it("each mutant matches a script", () => {
    for (const mutant of mutants) changed(mutant)
  })

  for (const mutant of everyNth(5, mutants)) {
    const { name, shownBy: [mix, from] } = mutant
    it(`a history of ${mix} fails if ${name}`, () => {
      const texts = changed(mutant)
      for (let seed = from; seed < from + mostSeeds; seed++) {
        const violation = simulate(seed, redisMixes[mix], { rounds: 2, texts }).violations[0]
        if (violation === undefined) continue
        assert.notInclude(violation.detail, " failed: ", "the mutant must run without a Lua error")
        assert.deepStrictEqual(
          simulate(seed, redisMixes[mix], { rounds: 2 }).violations,
          [],
          "the real scripts must pass this seed"
        )
        return
      }
      assert.fail(`${mostSeeds} seeds of ${mix} passed although ${name}`)
    })
  }
})

const slotMutants: Readonly<Record<string, readonly [find: string, replace: string]>> = {
  "a renewal does not check that its keys are on this node": [`set .. ":" .. owner) ~= 2`, `set .. ":" .. owner) == 3`],
  "a renewal needs the counter": [`redis.pcall("PEXPIRE"`, `redis.call("PEXPIRE"`],
  "the part is not extended": [`redis.call("PEXPIRE", KEYS[1], text(tonumber(ARGV[3])))`, ``],
  "the record is not extended": [`redis.call("PEXPIRE", KEYS[1], text(ARGV[2] + 1))`, ``],
  "the record is shortened": [`redis.call("PTTL", KEYS[1]) < ARGV[2] + 1`, `true`],
  "the part's end in the set is not moved": [`if ends < now + ttl then`, `if false then`],
  "the part's end in the set is moved back": [`if ends < now + ttl then`, `if true then`],
  "the set is not extended": [`redis.call("PTTL", KEYS[1]), ttl + 1 + 1000)`, `redis.call("PTTL", KEYS[1]), 1)`]
}

describe("mutants of the renewal in a slot that moves", () => {
  // The last three take many histories.
  for (const [name, [find, replace]] of Object.entries(slotMutants).slice(0, sized({ whole: undefined, sample: -3 }))) {
    it(`a history with a moving slot fails if ${name}`, () => {
      for (let seed = 0; seed < 300; seed++) {
        const { violation } = simulateCluster(seed, (text) => text.replace(find, replace))
        if (violation !== undefined) return assert.notMatch(violation, /compiling/, `seed ${seed}`)
      }
      assert.fail("300 seeds passed")
    })
  }
})
