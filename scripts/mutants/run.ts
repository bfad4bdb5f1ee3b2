/** Runs Stryker on the chosen mutants, in a copy of the repository, so that work on the repository can go on. */
import { Stryker } from "@stryker-mutator/core"
import { execFileSync } from "node:child_process"
import { cpSync, existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { modules, root } from "../setup/dependencies.mjs"
import { type Mutant, mutantsOf } from "./mutants.ts"
import { chosenFile, outcomeOf, outcomes } from "./plugins.ts"

export interface Options {
  readonly commit: string | undefined
  /** Words in the paths of the unit tests to run, with commas between them. */
  readonly tests: string
  readonly workers: number
}

export const run = async (wanted: ReadonlyArray<Mutant>, { commit, tests, workers }: Options): Promise<void> => {
  const copy = copyOfRepository(commit)
  const names = new Set(wanted.map(({ name }) => name))
  const inCopy = await mutantsOf(copy, [...new Set(wanted.map(({ file }) => file))])
  const chosen = inCopy.filter(({ name }) => names.has(name))
  if (chosen.length < wanted.length) console.log(`${wanted.length - chosen.length} of them don't exist in ${commit}.`)
  if (chosen.length === 0) return

  process.chdir(copy)
  writeFileSync(chosenFile, JSON.stringify(chosen))
  process.env["EFFECT_LOCK_MUTANT_TESTS"] = tests
  process.env["NODE_COMPILE_CACHE"] ??= path.join(modules, ".cache/effect-lock")
  const results = await new Stryker({
    mutate: chosen.map(({ range }) => range),
    plugins: ["@stryker-mutator/vitest-runner", path.join(import.meta.dirname, "plugins.ts")],
    reporters: ["outcomes"],
    testRunner: "chosen",
    vitest: { configFile: "scripts/mutants/vitest.config.ts", related: false, pool: "forks" },
    // In a sandbox of its own, Stryker would rewrite tsconfig.json with an API that TypeScript 7 doesn't have.
    inPlace: true,
    disableTypeChecks: false,
    concurrency: workers,
    // hangs.ts ends a test that hangs. These limits are for the rest, and so long that a slow machine stays below them.
    timeoutFactor: 10,
    timeoutMS: 600_000,
    dryRunTimeoutMinutes: 120,
    logLevel: "error" as never
  }).runMutationTest()
  const countOf = (outcome: string) => results.filter((result) => outcomeOf(result) === outcome).length
  console.log(`\n${outcomes.map((outcome) => `${countOf(outcome)} ${outcome}`).join(", ")}`)
}

/** Copies a commit, or else the working tree, to a folder that is removed at the exit. */
const copyOfRepository = (commit: string | undefined): string => {
  mkdirSync(path.join(root, ".tmp"), { recursive: true })
  const copy = mkdtempSync(path.join(root, ".tmp/mutants-"))
  process.once("exit", () => rmSync(copy, { recursive: true, force: true }))
  const git = (...args: Array<string>) => execFileSync("git", args, { cwd: root, maxBuffer: Infinity })
  const copyFiles = (folder: string) => {
    const files = git("ls-files", "-z", "--cached", "--others", "--exclude-standard", folder).toString().split("\0")
    for (const file of files.filter((file) => file !== "" && existsSync(path.join(root, file)))) {
      cpSync(path.join(root, file), path.join(copy, file))
    }
  }
  if (commit !== undefined) execFileSync("tar", ["-x"], { cwd: copy, input: git("archive", commit) })
  copyFiles(commit === undefined ? "." : "scripts/mutants")
  symlinkSync(modules, path.join(copy, "node_modules"), "junction")
  return copy
}
