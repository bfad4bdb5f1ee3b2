/**
 * The scripts keep their promises while a slot moves, and the simulation notices those that are wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { sized } from "../../../support/size.ts"
import { simulateCluster } from "./cluster.ts"

Error.stackTraceLimit = 3

const mutants: Readonly<Record<string, readonly [find: string, replace: string]>> = {
  "a renewal does not look whether its keys are here": [`set .. ":" .. owner) ~= 2`, `set .. ":" .. owner) == 3`],
  "a renewal needs the counter": [`redis.pcall("PEXPIRE"`, `redis.call("PEXPIRE"`],
  "the part is not extended": [`redis.call("PEXPIRE", KEYS[1], text(tonumber(ARGV[3])))`, ``],
  "the record is not extended": [`redis.call("PEXPIRE", KEYS[1], text(ARGV[2] + 1))`, ``],
  "the record is shortened": [`redis.call("PTTL", KEYS[1]) < ARGV[2] + 1`, `true`],
  "its end in the set is not moved": [`if ends < now + ttl then`, `if false then`],
  "its end in the set is moved back": [`if ends < now + ttl then`, `if true then`],
  "the set is not extended": [`redis.call("PTTL", KEYS[1]), ttl + 1 + 1000)`, `redis.call("PTTL", KEYS[1]), 1)`]
}

describe("the simulation of a slot that moves", () => {
  it("finds nothing wrong with the scripts", () => {
    let renewed = 0
    for (let seed = 0; seed < sized({ whole: 300, sample: 2 }); seed++) {
      const { renewedInSteps, violation } = simulateCluster(seed)
      assert.isUndefined(violation, `seed ${seed}`)
      renewed += renewedInSteps
    }
    assert.isAbove(renewed, 0)
  }, 1_800_000)

  // The last three take many histories.
  for (const [name, [find, replace]] of Object.entries(mutants).slice(0, sized({ whole: undefined, sample: -3 }))) {
    it(`notices that ${name}`, () => {
      for (let seed = 0; seed < 300; seed++) {
        const { violation } = simulateCluster(seed, (text) => text.replace(find, replace))
        if (violation !== undefined) return assert.notMatch(violation, /compiling/, `seed ${seed}`)
      }
      assert.fail("300 seeds passed")
    })
  }
})
