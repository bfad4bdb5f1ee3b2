/** A reporter for vitest that prints progress, and each failure when it happens, and writes the results to a file. */
import { writeFileSync } from "node:fs"
import type { SerializedError, UserConsoleLog } from "vitest"
import type { Reporter, TestCase, TestModule, TestSpecification, Vitest } from "vitest/node"
import { type Failure, printFailure, type Results } from "../steps.ts"
import { nameOf } from "./kinds.ts"

const progressEvery = 20_000

/**
 * For how many milliseconds a running file may report nothing. A test in an endless loop blocks the timer of its own
 * timeout, so only this process can notice it.
 */
const maxSilence = Number(process.env["EFFECT_LOCK_MAX_SILENCE"] ?? Infinity)

const labelOf = ({ moduleId, project }: TestModule): string =>
  `${nameOf(moduleId)}${project.name.startsWith("ioredis") ? ` (${project.name})` : ""}`

const showError = ({ cause, diff, message, name, stacks }: SerializedError): string =>
  [
    `${name ?? "Error"}: ${message}`,
    ...(stacks ?? []).filter(({ file }) => !file.includes("node_modules")).slice(0, 4)
      .map(({ column, file, line }) => `  at ${nameOf(file)}:${line}:${column}`),
    ...typeof diff === "string" ? [diff] : [],
    ...cause?.message === undefined ? [] : [`Caused by ${showError(cause)}`]
  ].join("\n")

// oxlint-disable-next-line import/no-default-export -- vitest loads a reporter by its default export
export default class ProgressReporter implements Reporter {
  readonly #startedAt = performance.now()
  readonly #failures: Array<Failure> = []
  readonly #skipped: Array<string> = []
  /** The last output of each test, by its id. It is shown only if the test fails. */
  readonly #output = new Map<string | undefined, string>()
  readonly #running = new Map<string, number>()
  readonly #seconds = new Map<string, number>()
  readonly #watchdogs = new Map<string, NodeJS.Timeout>()
  #vitest: Vitest | undefined
  #passed = 0
  #files = 0
  #timer: NodeJS.Timeout | undefined

  onInit(vitest: Vitest): void {
    this.#vitest = vitest
  }

  onTestRunStart(specifications: ReadonlyArray<TestSpecification>): void {
    this.#files = specifications.length
    this.#timer = setInterval(() => {
      const [oldest] = this.#running.keys()
      console.log(`${this.#progress()}${oldest === undefined ? "" : `; running ${oldest}`}`)
    }, progressEvery).unref()
  }

  onTestModuleQueued(module: TestModule): void {
    this.#running.set(labelOf(module), performance.now())
    if (maxSilence === Infinity) return
    this.#watchdogs.set(labelOf(module), setTimeout(() => this.#endHungRun(module), maxSilence).unref())
  }

  onTestCaseResult(test: TestCase): void {
    const file = labelOf(test.module)
    this.#watchdogs.get(file)?.refresh()
    const { errors = [], state } = test.result()
    if (state === "failed") this.#fail(`${file} > ${test.fullName}`, errors, test.id)
  }

  onUserConsoleLog({ content, taskId }: UserConsoleLog): void {
    this.#output.set(taskId, `${this.#output.get(taskId) ?? ""}${content}`.slice(-2000))
  }

  onTestModuleEnd(module: TestModule): void {
    const file = labelOf(module)
    this.#seconds.set(file, (performance.now() - (this.#running.get(file) ?? performance.now())) / 1000)
    this.#running.delete(file)
    clearTimeout(this.#watchdogs.get(file))
    // A file that does not load, or a hook that throws, fails outside any test.
    if (module.errors().length > 0) this.#fail(file, module.errors(), module.id)
    for (const suite of module.children.allSuites()) {
      if (suite.errors().length > 0) this.#fail(`${file} > ${suite.fullName}`, suite.errors(), suite.id)
    }
    for (const test of module.children.allTests()) {
      const { state } = test.result()
      if (state === "passed") this.#passed++
      else if (state !== "failed") this.#skipped.push(`${file} > ${test.fullName}`)
    }
  }

  onTestRunEnd(_: ReadonlyArray<TestModule>, unhandled: ReadonlyArray<SerializedError>): void {
    clearInterval(this.#timer)
    for (const error of unhandled) {
      const file = error["VITEST_TEST_PATH"]
      this.#fail(`an error outside any test${typeof file === "string" ? `, during ${nameOf(file)}` : ""}`, [error], "")
    }
    for (const file of this.#running.keys()) this.#failures.push({ name: file, reason: "The file did not finish." })
    console.log(this.#progress())
    const slowest = [...this.#seconds].sort(([, a], [, b]) => b - a).slice(0, 3).filter(([, seconds]) => seconds >= 3)
    for (const [file, seconds] of slowest) console.log(`  slowest: ${file} (${seconds.toFixed(0)} s)`)
    this.#writeResults()
  }

  // The blocked worker can't be asked to skip its test, so the whole run ends.
  #endHungRun(module: TestModule): void {
    const message = `A test blocks its thread: the file has reported nothing for ${maxSilence / 1000} seconds.`
    this.#fail(labelOf(module), [{ message }], module.id)
    this.#writeResults()
    void this.#vitest!.exit(true)
  }

  #writeResults(): void {
    const results: Results = { passed: this.#passed, failures: this.#failures, skipped: this.#skipped }
    writeFileSync(process.env["EFFECT_LOCK_RESULTS"]!, JSON.stringify(results))
  }

  #fail(name: string, errors: ReadonlyArray<SerializedError>, id: string): void {
    const output = this.#output.has(id) ? [`Output:\n${this.#output.get(id)}`] : []
    const reason = [...errors.map(showError), ...output].join("\n")
    this.#failures.push({ name, reason })
    printFailure({ name, reason })
  }

  #progress(): string {
    const seconds = Math.round((performance.now() - this.#startedAt) / 1000)
    const time = `${Math.floor(seconds / 60)}:${String(seconds % 60).padStart(2, "0")}`
    return `tests: ${time}, ${this.#seconds.size} of ${this.#files} files, ${this.#failures.length} failures`
  }
}
