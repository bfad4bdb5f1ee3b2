/**
 * The simulations of parts must detect scripts that are wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { everyNth, sized } from "../../../../support/size.ts"
import { redisMixes } from "../mixes.ts"
import { simulateCluster } from "./movingSlot.ts"
import { changed, mutants } from "./mutants.ts"
import { simulate } from "./simulate.ts"

/** The search begins with what is known to show a mutant; whatever has changed since, it is shown within so many. */
const mostSeeds = 1000

Error.stackTraceLimit = 3

describe("mutants of the scripts of parts", () => {
  it("has a place in the scripts for every mutant", () => {
    for (const mutant of mutants) changed(mutant)
  })

  for (const mutant of everyNth(5, mutants)) {
    const { name, shownBy: [mix, from] } = mutant
    it(`notices, under ${mix}, that ${name}`, () => {
      const texts = changed(mutant)
      for (let seed = from; seed < from + mostSeeds; seed++) {
        const violation = simulate(seed, redisMixes[mix], { rounds: 2, texts }).violations[0]
        if (violation === undefined) continue
        assert.notInclude(violation.detail, " failed: ", "a mutant is a script that runs")
        assert.deepStrictEqual(simulate(seed, redisMixes[mix], { rounds: 2 }).violations, [], "the scripts as they are")
        return
      }
      assert.fail(`${mostSeeds} seeds of ${mix} passed although ${name}`)
    })
  }
})

const slotMutants: Readonly<Record<string, readonly [find: string, replace: string]>> = {
  "a renewal does not look whether its keys are here": [`set .. ":" .. owner) ~= 2`, `set .. ":" .. owner) == 3`],
  "a renewal needs the counter": [`redis.pcall("PEXPIRE"`, `redis.call("PEXPIRE"`],
  "the part is not extended": [`redis.call("PEXPIRE", KEYS[1], text(tonumber(ARGV[3])))`, ``],
  "the record is not extended": [`redis.call("PEXPIRE", KEYS[1], text(ARGV[2] + 1))`, ``],
  "the record is shortened": [`redis.call("PTTL", KEYS[1]) < ARGV[2] + 1`, `true`],
  "its end in the set is not moved": [`if ends < now + ttl then`, `if false then`],
  "its end in the set is moved back": [`if ends < now + ttl then`, `if true then`],
  "the set is not extended": [`redis.call("PTTL", KEYS[1]), ttl + 1 + 1000)`, `redis.call("PTTL", KEYS[1]), 1)`]
}

describe("mutants of the renewal in a slot that moves", () => {
  // The last three take many histories.
  for (const [name, [find, replace]] of Object.entries(slotMutants).slice(0, sized({ whole: undefined, sample: -3 }))) {
    it(`notices that ${name}`, () => {
      for (let seed = 0; seed < 300; seed++) {
        const { violation } = simulateCluster(seed, (text) => text.replace(find, replace))
        if (violation !== undefined) return assert.notMatch(violation, /compiling/, `seed ${seed}`)
      }
      assert.fail("300 seeds passed")
    })
  }
})
