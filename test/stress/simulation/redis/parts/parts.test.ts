/**
 * Chosen histories of parts on Redis. `randomFaults.test.ts` runs the random ones.
 */
import { assert, describe, it } from "@effect/vitest"
import { acquirePart, breakPart } from "../../../../../src/backends/redis/lua/partScripts.ts"
import { RedisServer } from "../../../../support/redisModel/server.ts"
import { everyNth, sized } from "../../../../support/size.ts"
import { redisMixes } from "../mixes.ts"
import { mutants } from "./mutants.ts"
import { simulate } from "./simulate.ts"
import { stateOf } from "./state.ts"

Error.stackTraceLimit = 3

describe("the simulation of parts on Redis", () => {
  it("control: the histories include several holders at once", () => {
    const outcomes = Array.from(
      { length: sized({ whole: 50, sample: 3 }) },
      (_, seed) => simulate(seed, redisMixes["redis/everything"], { rounds: 2 })
    )
    assert.isAbove(Math.max(...outcomes.map(({ maxTrusted }) => maxTrusted)), 1)
  })

  it("draining a part in its last millisecond does not extend it", () => {
    let now = 1
    const server = new RedisServer("model", { now: () => now, after: () => {} })
    const keys = ["lock::{k}", "lock::{k}:f", "lock::{k}:q", "lock::{k}:d:a"]
    server.run("EVAL", acquirePart.source, "4", ...keys, "a", "100", "1 of 2 {}", "", "")
    now += 100
    assert.strictEqual(server.run("EVAL", breakPart.source, "4", ...keys, "a", "drain", ""), 1)
    assert.isUndefined(stateOf(server, "k").flaw)
  })

  it("the real scripts pass the histories in which mutants fail", () => {
    for (const { shownBy: [mix, seed] } of everyNth(5, mutants)) {
      assert.deepStrictEqual(simulate(seed, redisMixes[mix], { rounds: 2 }).violations, [], `seed ${seed} of ${mix}`)
    }
  })
})
