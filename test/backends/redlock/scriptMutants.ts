/**
 * Deliberate bugs in the script of Redlock, which its checks must detect.
 */
import { take } from "../../../src/backends/redlock/scripts.ts"
import { changedScripts, type ScriptChange } from "../../support/redisModel/changedScripts.ts"

export const mutants: ReadonlyArray<ScriptChange & { readonly name: string }> = [
  {
    name: "a holder whose record was lost must be beyond its own tokens",
    find: "tokenFloor = stored - 64",
    replace: "tokenFloor = stored - 1"
  },
  {
    name: "a holder whose record was lost may come back whatever was given since",
    find: "tokenFloor = stored - 64",
    replace: "tokenFloor = 0"
  },
  {
    name: "a master keeps the first token of a grant only",
    find: "token + 63",
    replace: "token"
  }
]

export const changed = (mutant: ScriptChange) => changedScripts({ take: take.source }, mutant)
