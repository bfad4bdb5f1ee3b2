/** Which processes of a script get SIGTERM and SIGKILL, and which are spared. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { randomUUID } from "node:crypto"
import { findTarget } from "../../../src/cli/process/pids.ts"
import { findProcess } from "../../../src/cli/process/procfs.ts"
import { effectLock, inTime, isRunning, runsUntil, start } from "../../support/commandLine.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import { scriptFolder } from "../scriptFolder.ts"

const patient = ["--ttl", "1h", "--grace", "10m"]

const runScript = (script: string, flags: ReadonlyArray<string> = patient) =>
  Effect.gen(function*() {
    const { finish, journal, note, options } = yield* scriptFolder(script)
    const running = yield* effectLock(["run", ...flags, "a", "--", "bash", "job.sh"], options)
    return {
      ...running,
      journal,
      note,
      awaitLine: (line: string) => until(line, () => journal().includes(line)),
      /** Lets all processes exit, and returns what happened to one of them. */
      historyOf: (name: string) =>
        Effect.sync(finish).pipe(
          Effect.andThen(running.ended),
          Effect.map(() => journal().filter((line) => line.startsWith(name)).map((line) => line.slice(name.length + 1)))
        )
    }
  })

const awaitLine = (line: string): string => `until grep -q '${line}' journal || [ ! -e running ]; do sleep 0.05; done`

const signalledOnce = ["began", "got SIGTERM", "finished"]
const spared = ["began", "finished"]

describe.skipIf(!isInstalled("bash"))("stopping a script", { concurrent: true }, () => {
  it.live("a program gets SIGTERM once, and so does a helper that the script starts later", () =>
    Effect.gen(function*() {
      const job = yield* runScript(`trap : TERM; listener program & wait; ${awaitLine("program got SIGTERM")}
        listener helper & ${awaitLine("helper began")}`)
      yield* job.awaitLine("program began")
      job.signal("SIGTERM")
      yield* job.awaitLine("helper got SIGTERM")
      assert.deepStrictEqual(yield* job.historyOf("program"), signalledOnce)
      assert.lengthOf(job.journal(), 6)
      assert.notInclude(job.stderr(), "effect-lock:")
    }))

  it.live("a step of a program's clean-up gets no SIGTERM", () =>
    Effect.gen(function*() {
      const job = yield* runScript(`trap : TERM; sh -c 'trap "listener step; exit" TERM; writer & wait' & wait
        ${awaitLine("step began")}; listener helper & ${awaitLine("helper began")}`)
      yield* job.awaitLine("write")
      job.signal("SIGTERM")
      yield* job.awaitLine("helper got SIGTERM")
      assert.deepStrictEqual(yield* job.historyOf("step"), spared)
    }))

  it.live("a clean-up that a trap leaves in the background gets the grace period of a stop", () =>
    Effect.gen(function*() {
      const job = yield* inTime(Effect.gen(function*() {
        const script = `clean() { listener clean-up & ${awaitLine("clean-up began")}; exit; }
          trap clean TERM; writer & wait`
        const job = yield* runScript(script, ["--at-most-for", "1s", "--grace", "3s"])
        yield* job.ended
        return job.journal().includes("clean-up began") ? job : undefined
      }))
      assert.deepStrictEqual(yield* job.historyOf("clean-up"), ["began"])
    }))

  it.live("a SIGTERM that arrives during a stop is not sent again", () =>
    Effect.gen(function*() {
      const job = yield* inTime(Effect.gen(function*() {
        const script = "trap 'echo resized >> journal' WINCH; . listener program"
        const job = yield* runScript(script, [...patient, "--at-most-for", "1s"])
        const isStopping = () => job.journal().includes("program got SIGTERM")
        return (yield* runsUntil(job, "the stop begins", isStopping)) ? job : undefined
      }))
      job.signal("SIGTERM")
      job.signal("SIGWINCH")
      yield* job.awaitLine("resized")
      assert.sameMembers(yield* job.historyOf("program"), signalledOnce)
    }))

  it.live("another process group gets no signal while its supervisor runs, and the grace period waits too", () =>
    Effect.gen(function*() {
      const script = "set -m; listener worker & set +m; worker=$!; . listener supervisor; wait $worker"
      const job = yield* runScript(script, ["--grace", "0"])
      for (const line of ["worker began", "supervisor began"]) yield* job.awaitLine(line)
      job.signal("SIGTERM")
      yield* job.awaitLine("supervisor got SIGTERM")
      assert.deepStrictEqual(yield* job.historyOf("worker"), spared)
    }))

  it.live("another process group gets one SIGTERM when the command's group is gone", () =>
    Effect.gen(function*() {
      const job = yield* runScript("set -m; listener worker & wait")
      yield* job.awaitLine("worker began")
      job.signal("SIGTERM")
      yield* job.awaitLine("worker got SIGTERM")
      assert.deepStrictEqual(yield* job.historyOf("worker"), signalledOnce)
    }))

  it.live("a process that outlasts --grace is killed and named", () =>
    Effect.gen(function*() {
      const job = yield* runScript("set -m; listener worker & wait", ["--grace", "200ms"])
      yield* job.awaitLine("worker began")
      job.signal("SIGTERM")
      assert.strictEqual(yield* job.ended, "SIGTERM")
      assert.match(job.stderr(), /^effect-lock: --grace ran out; sent SIGKILL to .*listener \(pid \d+\)/m)
    }))

  it.live("a server in another process group survives a SIGHUP that arrives just after a normal exit", () =>
    Effect.gen(function*() {
      const job = yield* runScript(`echo $$ >> journal; set -m; listener server & ${awaitLine("exit")}`, [])
      yield* job.awaitLine("server began")
      const script = Number(job.journal()[0])
      job.signal("SIGSTOP")
      job.note("exit")
      yield* until("the script has exited", () => findProcess(script) === undefined)
      job.signal("SIGHUP")
      job.signal("SIGCONT")
      yield* until("the command line has exited", () => !isRunning(job.pid))
      assert.deepStrictEqual(yield* job.historyOf("server"), spared)
    }))

  for (
    const [when, flags, signals] of [
      ["a normal exit", [], ["SIGWINCH"]],
      ["an ignored SIGHUP and a normal exit", [], ["SIGHUP", "SIGWINCH"]],
      ["SIGTERM with --leave", ["--leave"], ["SIGTERM"]],
      ["SIGTERM with --foreground", ["--foreground"], ["SIGTERM"]]
    ] as const
  ) {
    it.live(`a server in another process group survives ${when}`, () =>
      Effect.gen(function*() {
        const job = yield* runScript("trap '' HUP; trap 'exit 0' WINCH; set -m; listener server & wait", flags)
        yield* job.awaitLine("server began")
        for (const signal of signals) job.signal(signal)
        yield* until("the command line has exited", () => !isRunning(job.pid))
        assert.deepStrictEqual(yield* job.historyOf("server"), spared)
      }))
  }
})

it.live("the search by owner id never returns the session of somebody who has copied the variable", () =>
  Effect.gen(function*() {
    const env = { EFFECT_LOCK_OWNER_ID: randomUUID() }
    const variable = `EFFECT_LOCK_OWNER_ID=${env.EFFECT_LOCK_OWNER_ID}`
    const { pid } = yield* start(["cat"], { env })
    yield* until("its environment is visible", () => findTarget(variable, "process")?.pid === pid)
    assert.isUndefined(findTarget(variable, "session"))
  }))
