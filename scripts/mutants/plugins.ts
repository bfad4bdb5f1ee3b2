/** Stryker loads these plugins. One keeps a run to the chosen mutants, and one prints each outcome at once. */
import type { Mutant as StrykerMutant, MutantResult } from "@stryker-mutator/api/core"
import { commonTokens, declareFactoryPlugin, declareValuePlugin, PluginKind, tokens } from "@stryker-mutator/api/plugin"
import { MutantRunStatus, type TestRunner } from "@stryker-mutator/api/test-runner"
import { strykerPlugins as vitestPlugins } from "@stryker-mutator/vitest-runner"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { describe, type Mutant } from "./mutants.ts"

/** Lists the chosen mutants, in the copy of the repository. */
export const chosenFile = "mutants.json"

export const outcomes = ["killed", "timed out", "crashed", "survived", "not covered"] as const

/** `undefined` for a mutant that was not chosen. A crash is an endless loop, or an error outside of any test. */
export const outcomeOf = (result: MutantResult): (typeof outcomes)[number] | undefined => {
  if (find(result, 1) === undefined) return undefined
  const { status, statusReason } = result
  if (status === "Killed") return isHang(statusReason) ? "timed out" : "killed"
  if (status === "Timeout") return "timed out"
  if (status === "RuntimeError") return "crashed"
  if (status === "Survived") return "survived"
  return status === "NoCoverage" ? "not covered" : undefined
}

const vitestRunner = vitestPlugins[0]!.factory as (injector: unknown) => TestRunner

// Stryker chooses mutants only by ranges of code, and a range has others too. This runner skips those.
const chosenRunner = Object.assign((injector: unknown): TestRunner => {
  const runner = vitestRunner(injector)
  const mutantRun = runner.mutantRun.bind(runner)
  runner.mutantRun = async (options) => {
    const mutant = find(options.activeMutant, 0)
    if (mutant === undefined) return { status: MutantRunStatus.Error, errorMessage: "not chosen" }
    process.env["EFFECT_LOCK_MUTATED_FILE"] = mutant.file
    const result = await mutantRun(options)
    // A test that waits for a very slow disk looks like one that hangs, so only a second hang counts.
    return result.status === MutantRunStatus.Killed && isHang(result.failureMessage) ? mutantRun(options) : result
  }
  return runner
}, { inject: tokens(commonTokens.injector) })

export const strykerPlugins = [
  declareFactoryPlugin(PluginKind.TestRunner, "chosen", chosenRunner),
  declareValuePlugin(PluginKind.Reporter, "outcomes", {
    onDryRunCompleted: ({ result }) => console.log(`${result.tests.length} unit tests pass without a mutant.`),
    onMutantTested: (result) => {
      const outcome = outcomeOf(result)
      if (outcome !== undefined) console.log(`${outcome.padEnd(12)}${describe(find(result, 1)!)}`)
    }
  })
]

/** Whether a test's failure comes from `hangs.ts`. */
const isHang = (message = ""): boolean => message.includes("The test hangs")

let chosen: ReadonlyArray<Mutant> | undefined

/** Stryker counts lines and columns from 0 for a runner, and from 1 for a reporter. */
const find = ({ fileName, location: { end, start }, replacement }: StrykerMutant, from: 0 | 1): Mutant | undefined => {
  chosen ??= JSON.parse(readFileSync(chosenFile, "utf8")) as ReadonlyArray<Mutant>
  const file = path.relative(".", fileName).replaceAll(path.sep, "/")
  const range = `${file}:${[start, end].map(({ column, line }) => `${line + 1 - from}:${column - from}`).join("-")}`
  return chosen.find((mutant) => mutant.range === range && mutant.replacement === replacement)
}
