/** `NODE_OPTIONS` preloads the application's code, such as a tracer, into the command line too. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { existsSync, readdirSync, writeFileSync } from "node:fs"
import { effectLock, run } from "../../support/commandLine.ts"
import { until } from "../../support/until.ts"
import { scriptFolder } from "../scriptFolder.ts"

const exitOnSignals = `for (const signal of ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"]) {
  process.on(signal, () => process.exit(0))
}
require("node:fs").writeFileSync("listening", "")`

// Listens only once the command runs, like a tracer whose start takes a while.
const exitOnSignalsLater = `const timer = setInterval(() => {
  if (require("node:fs").readFileSync("journal", "utf8") === "") return
  clearInterval(timer)
  ${exitOnSignals}
}, 10)`

const cleansUp =
  `trap 'echo "cleans up" >> journal; while [ -e running ]; do sleep 0.05; done; exit 3' INT TERM HUP QUIT
echo "$NODE_OPTIONS" >> journal
while [ -e running ]; do sleep 0.05; done`

const withTracer = Effect.fnUntraced(function*(tracer: string) {
  const folder = yield* scriptFolder(cleansUp)
  const { cwd, env } = folder.options
  writeFileSync(`${cwd}/tracer.cjs`, tracer)
  return { ...folder, traced: { cwd, env: { ...env, NODE_OPTIONS: "--require ./tracer.cjs" } } }
})

describe("a preloaded tracer that exits on a signal", { concurrent: true }, () => {
  it.live.each(
    [
      ["SIGTERM", "at once", exitOnSignals],
      ["SIGINT", "at once", exitOnSignals],
      ["SIGTERM", "later", exitOnSignalsLater]
    ] as const
  )(
    "after %s, the command cleans up under the lock if the tracer listens %s",
    ([signal, , tracer]) =>
      Effect.gen(function*() {
        const { finish, journal, options, traced } = yield* withTracer(tracer)
        const rival = Effect.map(run(["run", "--try", "a", "--", "true"], options), ({ code }) => code)
        const job = yield* effectLock(["run", "a", "--", "./job.sh"], traced)
        let code: number | string | undefined
        yield* Effect.forkScoped(Effect.map(job.ended, (ended) => code = ended))
        yield* until("the tracer listens", () => journal().length > 0 && existsSync(`${options.cwd}/listening`))
        job.signal(signal)
        yield* until("the signal has an effect", () => journal().length > 1 || code !== undefined)
        assert.deepStrictEqual(journal(), [traced.env.NODE_OPTIONS, "cleans up"])
        assert.strictEqual(yield* rival, 75)
        finish()
        assert.strictEqual(yield* job.ended, 3)
        assert.strictEqual(yield* rival, 0)
      })
  )

  it.live("a waiter that is terminated does not report a success", () =>
    Effect.gen(function*() {
      const { journal, options, traced } = yield* withTracer(exitOnSignals)
      yield* effectLock(["run", "a", "--", "./job.sh"], options)
      yield* until("the lock is held", () => journal().length > 0)
      const waiter = yield* effectLock(["run", "--verbose", "a", "--", "true"], traced)
      yield* until("it waits", () => waiter.stderr().includes("waiting"))
      waiter.signal("SIGTERM")
      assert.strictEqual(yield* waiter.ended, "SIGTERM")
    }))
})

it.live("Node's --report-on-signal writes its report, and the command gets the signal too", () =>
  Effect.gen(function*() {
    const { journal, options: { cwd, env } } = yield* scriptFolder(`trap 'exit 4' USR2\n${cleansUp}`)
    const job = yield* effectLock(["run", "a", "--", "./job.sh"], {
      cwd,
      env: { ...env, NODE_OPTIONS: "--report-on-signal --report-exclude-network" }
    })
    yield* until("the command runs", () => journal().length > 0)
    job.signal("SIGUSR2")
    assert.strictEqual(yield* job.ended, 4)
    assert.lengthOf(readdirSync(cwd).filter((name) => name.startsWith("report.")), 1)
  }))
