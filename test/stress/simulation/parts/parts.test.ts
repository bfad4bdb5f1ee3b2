/**
 * The test of the simulation of parts: its histories hold several at once, and it notices scripts that are wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { acquirePart, breakPart } from "../../../../src/backends/redis/partScripts.ts"
import { everyNth, sized } from "../../../support/size.ts"
import { redisMixes } from "../redisMixes.ts"
import { RedisServer } from "../redisServer.ts"
import { changed, mutants } from "./mutants.ts"
import { simulate } from "./simulate.ts"
import { stateOf } from "./state.ts"

/** The search begins with what is known to show a mutant; whatever has changed since, it is shown within so many. */
const mostSeeds = 1000

Error.stackTraceLimit = 3

describe("the simulation of parts on Redis", () => {
  it("makes one history of one seed, in which several callers trust a lease at once", () => {
    const outcomes = Array.from({ length: sized({ whole: 50, sample: 3 }) }, (_, seed) => {
      const outcome = simulate(seed, redisMixes["redis/everything"], { rounds: 2 })
      assert.deepStrictEqual(simulate(seed, redisMixes["redis/everything"], { rounds: 2 }), outcome, `seed ${seed}`)
      return outcome
    })
    assert.isAbove(Math.max(...outcomes.map(({ mostTrusted }) => mostTrusted)), 1)
  })

  it("found that a part which drains in its last millisecond must not live for another", () => {
    let now = 1
    const server = new RedisServer("model", { now: () => now, after: () => {} })
    const keys = ["lock::{k}", "lock::{k}:f", "lock::{k}:q", "lock::{k}:d:a"]
    server.run("EVAL", acquirePart.source, "4", ...keys, "a", "100", "1 of 2 {}", "", "")
    now += 100
    assert.strictEqual(server.run("EVAL", breakPart.source, "4", ...keys, "a", "drain", ""), 1)
    assert.isUndefined(stateOf(server, "k").flaw)
  })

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
        process.stdout.write(`${name}: seed ${seed}, ${violation.oracle}: ${violation.detail}\n`)
        assert.notInclude(violation.detail, " failed: ", "a mutant is a script that runs")
        assert.deepStrictEqual(simulate(seed, redisMixes[mix], { rounds: 2 }).violations, [], "the scripts as they are")
        return
      }
      assert.fail(`${mostSeeds} seeds of ${mix} passed although ${name}`)
    })
  }
})
