/**
 * Users write objects of the package's types by hand, for example as doubles in tests. Such an object has the members
 * that the type had in its version. So a later member is optional, or belongs to a new type.
 */
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { blocksOf, type CodeBlock } from "../support/pages/CodeBlock.ts"

/** Names of members, by the name of their type. */
type Members = Readonly<Record<string, ReadonlyArray<string>>>

/** A program for each subpath of a released version, with a double of each of its types. */
export const doublesIn = (folder: string): ReadonlyArray<CodeBlock> => {
  const version = path.basename(folder)
  return blocksOf("uses.md", readFileSync(path.join(folder, "uses.md"), "utf8")).map(({ code }) => (
    { file: `${version}/doubles`, line: 1, info: "ts", code: doublesOf(code, requiredLater[version]) }
  ))
}

/** Turns a program of `uses.ts` into one that compiles if each type needs only the members that it uses, and `added`. */
export const doublesOf = (uses: string, added: Members = {}): string => {
  const imports = uses.match(/^import type \{[^}]*\} from ".*"$/gm) ?? []
  const doubles = [...uses.matchAll(/^type (\$.*) = \[\n {2}([\w.]+)(<.*>)?,\n([^]*?)^\]$/gm)].flatMap((match) => {
    const [, declared, name = "", given = "", lines = ""] = match
    // The package makes the instances of a class, and may add to them. A service is the user's to provide.
    const type = lines.includes(`typeof ${name},`) ? `${name}["Service"]` : name + given
    const members = lines.split(`${type}["`).slice(1).map((rest) => rest.slice(0, rest.indexOf(`"`)))
    // The program may not name all fields of a union whose members differ.
    if (members.length === 0 || lines.includes("Field<")) return []
    // This type has the members of its type argument too, so no double is enough for all of them.
    if (name === "WithAnyLogger") return []
    const names = [...members, ...added[name] ?? []].map((member) => `"${member}"`).join(" | ")
    const bases = lines.split(`Fits<${type}, `).slice(1).map((rest) => ` & ${rest.slice(0, rest.indexOf(">"))}`)
    return [`type ${declared} = Fits<Double<${type}, ${names}>${bases.join("")}, ${type}>`]
  })
  return [...imports, helpers, ...doubles, ""].join("\n")
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const helpers = `
type Fits<A extends B, B> = A
type Double<T, Names> = T extends unknown ? Pick<T, Names & keyof T> : never`

/**
 * The members that a double of a version must add, as docs/upgrading-earlier.md says. They can't become optional, because
 * programs of a later version call them without a check (`callers.ts`). This list must not grow.
 */
const requiredLater: Readonly<Record<string, Members>> = {
  "0.2": {
    "Job.JobsOn": ["layer", "rerun"],
    "Lock.LocksOn": ["withReadLock", "withReadLockIfAvailable", "guardRead", "guardReadIfAvailable", "status"]
  },
  "0.3": { "Job.JobsOn": ["rerun"], "Lock.LocksOn": ["status"], "Permits.PermitsOn": ["status"] }
}
