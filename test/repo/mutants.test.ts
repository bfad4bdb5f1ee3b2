/**
 * Mutants quote the source, and only `test:full` runs them. This test names those that no longer apply.
 *
 * A list is a file named `mutants.ts` or `*Mutants.ts` that exports `mutants`. A list for Lua scripts also exports
 * `changed`, which applies one. The others are applied by `changedText`.
 */
import { assert, describe, it } from "@effect/vitest"
import { globSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { type Change, changedText } from "../support/changedSources.ts"
import type { ScriptTexts } from "../support/redisModel/testbed.ts"
import { type ChangedFile, faultsOfFiles, faultsOfScript } from "./compileFaults.ts"

type Mutant = Change & { readonly name: string }

interface List {
  readonly mutants: ReadonlyArray<Mutant>
  readonly changed?: (mutant: Mutant) => ScriptTexts
}

const root = path.join(import.meta.dirname, "../..")
const files = globSync("test/**/*.ts", { cwd: root, exclude: ["**/node_modules"] }).sort()
const isList = (file: string) => /(^m|M)utants\.ts$/.test(path.basename(file))

describe("the mutants", () => {
  it("each finds the code that it replaces, compiles, and uses only names that exist", async () => {
    const stale: Array<string> = []
    const changedFiles: Array<ChangedFile & { readonly title: string }> = []
    const report = (title: string, faults: ReadonlyArray<string>) =>
      stale.push(...faults.map((fault) => `${title}: ${fault}`))
    assert.isNotEmpty(files.filter(isList))
    for (const list of files.filter(isList)) {
      const { changed, mutants = [] }: Partial<List> = await import(/* @vite-ignore */ path.join(root, list))
      assert.isNotEmpty(mutants, `${list} must export its list as "mutants"`)
      for (const mutant of mutants) {
        const title = `${list}, "${mutant.name}"`
        try {
          if (changed === undefined) {
            changedFiles.push({ ...mutant, title, file: `src/${mutant.file}`, text: changedText(mutant) })
          } else {
            for (const [name, text] of Object.entries(changed(mutant))) report(title, faultsOfScript(name, text))
          }
        } catch (error) {
          report(title, [(error as Error).message])
        }
      }
    }
    faultsOfFiles(root, changedFiles).forEach((faults, index) => report(changedFiles[index]!.title, faults))
    if (stale.length > 0) assert.fail(stale.join("\n"))
  })

  it("none is outside a list", () => {
    const hasMutant = (file: string) =>
      /\bfind:\s+["'`][^]*\breplace:/.test(readFileSync(path.join(root, file), "utf8"))
    const outside = files.filter((file) => !isList(file) && hasMutant(file))
    assert.deepStrictEqual(outside, [], "move the mutants to a file named mutants.ts or *Mutants.ts")
  })
})
