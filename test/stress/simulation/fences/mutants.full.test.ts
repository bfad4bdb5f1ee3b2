/**
 * The rules of a fence must detect code that is wrong on purpose.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { type Change, withChange } from "../changedSources.ts"
import { type Counter, inMemory, inRedis, rules, type Sources } from "./rules.ts"

interface Mutant extends Change {
  readonly name: string
  readonly breaks: keyof typeof rules
}

const token = "internal/fence/token.ts"
const longer = "#token > #seen[1] or (#token == #seen[1] and token > seen[1])"

const counters: ReadonlyArray<
  readonly [name: string, counter: (sources: Sources) => Effect.Effect<Counter>, mutants: ReadonlyArray<Mutant>]
> = [
  ["in memory", inMemory, [
    {
      name: "the token is checked only at the write, not before the read",
      file: "Fence.ts",
      find: "    yield* check\n",
      replace: "",
      breaks: "an update is never lost"
    },
    {
      name: "an equal token counts as a later one",
      file: token,
      find: "token.value > seen.value",
      replace: "token.value >= seen.value",
      breaks: "of two holders with the same token, only the first passes, and it passes repeatedly"
    },
    {
      name: "a token has no owner",
      file: token,
      find: "&& token.ownerId === seen.ownerId",
      replace: "",
      breaks: "of two holders with the same token, only the first passes, and it passes repeatedly"
    }
  ]],
  ["in Redis", inRedis, [
    {
      name: "tokens are compared as numbers",
      file: "fences/Redis.ts",
      find: longer,
      replace: "tonumber(token) >= tonumber(seen[1])",
      breaks: "tokens that differ only in their 19th digit are compared exactly"
    },
    {
      name: "tokens are compared as strings",
      file: "fences/Redis.ts",
      find: longer,
      replace: "token > seen[1]",
      breaks: "token 10 counts as larger than token 9"
    }
  ]]
]

for (const [where, counter, mutants] of counters) {
  describe.skipIf(counter === inRedis && !isInstalled("redis-server"))(`a fence ${where}`, () => {
    const holds = (sources: Sources, rule: keyof typeof rules) =>
      Effect.runPromise(Effect.flatMap(counter(sources), rules[rule]))

    for (const mutant of mutants) {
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
