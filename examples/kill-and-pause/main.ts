/**
 * Four processes increment one counter under one lock. One is killed while it holds the lock, and one is paused. A verdict
 * is then computed from what was recorded.
 *
 *     npm start                       with the lock: all guarantees hold, exit code 0
 *     npm start -- --without-lock     without it: increments are lost, exit code 1
 *
 * The counter server, the record and the checker are those of `effect-lock drill`, in `src/cli/drill`.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as Console from "effect/Console"
import * as Effect from "effect/Effect"
import { Failed, play } from "./scenario.ts"
import * as Verdict from "./verdict.ts"

const main = Effect.gen(function*() {
  const args = process.argv.slice(2)
  const unknown = args.find((arg) => arg !== "--without-lock")
  if (unknown !== undefined) return yield* new Failed({ message: `option is ${unknown}; allowed: --without-lock` })
  if (process.platform === "win32") return yield* new Failed({ message: "Windows cannot pause a process" })

  const findings = Verdict.check(yield* play(args.length === 0))
  yield* Console.log(Verdict.format(findings))
  if (findings.some(({ broken }) => broken.length > 0)) process.exitCode = 1
})

// Closing the terminal interrupts the program, so that its processes and files are removed.
const hangUp = Effect.callback<never>((resume) => {
  const interrupt = () => resume(Effect.interrupt)
  process.once("SIGHUP", interrupt)
  process.stdout.on("error", interrupt)
})

main.pipe(
  Effect.scoped,
  Effect.raceFirst(hangUp),
  Effect.tapError(({ message }) => Console.error(`\nThe demonstration could not run: ${message}.`)),
  NodeRuntime.runMain
)
