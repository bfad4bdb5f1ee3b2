/** The steps that several commands share: the checks and the build. */
import { spawn } from "node:child_process"
import { stripVTControlCharacters } from "node:util"
import { root } from "./setup/dependencies.mjs"

export interface Failure {
  readonly name: string
  readonly reason: string
}

export interface Results {
  readonly passed: number
  readonly failures: ReadonlyArray<Failure>
  /** The names of the skipped tests, each with its file. */
  readonly skipped: ReadonlyArray<string>
}

export const sum = (all: ReadonlyArray<Results>): Results => ({
  passed: all.reduce((count, { passed }) => count + passed, 0),
  failures: all.flatMap(({ failures }) => failures),
  skipped: all.flatMap(({ skipped }) => skipped)
})

/** Runs a program and prints one line. It counts as one test, and its output is kept only if it fails. */
const step = (name: string, command: string, cwd = root): Promise<Results> =>
  new Promise((resolve) => {
    const startedAt = performance.now()
    const child = spawn(command, { cwd, shell: true, stdio: ["ignore", "pipe", "pipe"] })
    let output = ""
    for (const stream of [child.stdout, child.stderr]) stream.setEncoding("utf8").on("data", (text) => output += text)
    child.on("close", (code) => {
      console.log(`${name}: ${code === 0 ? "ok" : "FAILED"} (${((performance.now() - startedAt) / 1000).toFixed(0)} s)`)
      const failures = code === 0 ? [] : [{ name: `${name}: ${command}`, reason: output }]
      resolve({ passed: 1 - failures.length, failures, skipped: [] })
    })
  })

export const checks: Readonly<Record<string, string>> = {
  format: "dprint check --list-different",
  lint: "oxlint",
  // Effect's build of tsc reports its own errors and warnings too. A separate run for them would check every type again.
  types: `"$(effect-tsgo get-exe-path)" -p tsconfig.json`,
  // Effect's diagnostics assume a single version of Effect.
  "effect3-types": "tsc -p effect3"
}

/** Every check runs even if one fails, so that one run shows every problem. */
export const check = async (names = Object.keys(checks)): Promise<Results> => {
  const all: Array<Results> = []
  for (const name of names) all.push(await step(name, checks[name]!))
  return sum(all)
}

export const build = (repository = root): Promise<Results> => step("build", "node scripts/build.mjs", repository)

const maxLines = 60

/** Prints a failure with the first lines of its reason. */
export const printFailure = ({ name, reason }: Failure): void => {
  const lines = stripVTControlCharacters(reason).split("\n").filter((line) => line.trim() !== "")
  const shown = lines.length <= maxLines
    ? lines
    : [...lines.slice(0, maxLines), `… ${lines.length - maxLines} more lines`]
  console.log([`\nFAILED ${name}`, ...shown.map((line) => `    ${line.slice(0, 1000)}`)].join("\n"))
}

/** Prints each failure, then the notes, then the counts, and sets the exit code. */
export const finish = ({ failures, passed, skipped }: Results, notes: ReadonlyArray<string> = []): void => {
  failures.forEach(printFailure)
  if (notes.length > 0) console.log(`\n${notes.join("\n")}`)
  console.log(`\n${passed} passed, ${failures.length} failed, ${skipped.length} skipped`)
  process.exitCode = failures.length === 0 ? 0 : 1
}
