/**
 * Mutants of the renewal in a slot that moves.
 */
import * as ClusterScripts from "../../../../../src/backends/redis/lua/clusterScripts.ts"
import { changedScripts, type ScriptChange, textsOf } from "../../../../support/redisModel/changedScripts.ts"
import type { ScriptTexts } from "../../../../support/redisModel/testbed.ts"

export const mutants: ReadonlyArray<ScriptChange & { readonly name: string }> = [
  {
    name: "a renewal does not check that its keys are on this node",
    find: `setKey .. ":" .. owner) ~= 2`,
    replace: `setKey .. ":" .. owner) == 3`
  },
  {
    name: "a renewal needs the counter",
    find: `redis.pcall("PEXPIRE"`,
    replace: `redis.call("PEXPIRE"`
  },
  {
    name: "the part is not extended",
    find: `redis.call("PEXPIRE", partKey, digits(ttl))`,
    replace: ``
  },
  {
    name: "the record is not extended",
    find: `then redis.call("PEXPIRE", recordKey, digits(ttl + 1)) end`,
    replace: `then end`
  },
  {
    name: "the record is shortened",
    find: `redis.call("PTTL", recordKey) < ttl + 1`,
    replace: `true`
  },
  {
    name: "the part's end in the set is not moved",
    find: `if expiresAt < now + ttl then`,
    replace: `if false then`
  },
  {
    name: "the part's end in the set is moved back",
    find: `if expiresAt < now + ttl then`,
    replace: `if true then`
  },
  {
    name: "the set is not extended",
    find: `redis.call("PTTL", setKey), ttl + 1 + 1000)`,
    replace: `redis.call("PTTL", setKey), 1)`
  }
]

const texts = textsOf(ClusterScripts)

export const changed = (mutant: ScriptChange): ScriptTexts => changedScripts(texts, mutant)

/** Turns the text of a real script into the mutant's. */
export const rewriting = (mutant: ScriptChange): (text: string) => string => {
  const wrong = new Map(Object.entries(changed(mutant)).map(([name, text]) => [texts[name], text]))
  return (text) => wrong.get(text) ?? text
}
