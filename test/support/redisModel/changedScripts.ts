/**
 * Mutants of Lua scripts: their texts with one deliberate bug.
 */
import type { ScriptTexts } from "./testbed.ts"

/** One change, wherever a script contains `find`. */
export interface ScriptChange {
  readonly find: string
  readonly replace: string
}

/** The scripts that a module exports. */
export const textsOf = (module: object): ScriptTexts =>
  Object.fromEntries(
    Object.entries(module).flatMap(([name, each]) => typeof each === "object" ? [[name, each.source]] : [])
  )

/** The scripts with the change; it throws if none contains `find`. */
export const changedScripts = (texts: ScriptTexts, { find, replace }: ScriptChange): ScriptTexts => {
  if (!Object.values(texts).some((text) => text.includes(find))) {
    throw new Error(`${JSON.stringify(find)} must occur in one of the scripts ${Object.keys(texts).join(", ")}`)
  }
  return Object.fromEntries(Object.entries(texts).map(([name, text]) => [name, text.replaceAll(find, () => replace)]))
}
