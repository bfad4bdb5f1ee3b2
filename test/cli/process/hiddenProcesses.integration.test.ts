/** Processes that `/proc` hides, or shows as zombies while they work, must end before the lock is released. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { execFileSync } from "node:child_process"
import { chmodSync, chownSync, copyFileSync, existsSync, readdirSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { childrenOf, folder, isRunning, program, start } from "../../support/commandLine.ts"
import { describeAsRoot, hasNamespaces } from "../../support/describeAsRoot.ts"
import { until } from "../../support/until.ts"

const nobody = 65_534

/** What to put before a program to run it as the user nobody, with a `/proc` that hides processes. */
const withHidepid = (...namespaces: ReadonlyArray<string>) =>
  [
    "unshare",
    ...namespaces,
    "--mount",
    "sh",
    "-c",
    `mount -t proc -o hidepid=2 proc /proc && exec "$@"`,
    "sh",
    "setpriv",
    `--reuid=${nobody}`,
    `--regid=${nobody}`,
    "--clear-groups",
    "--pdeathsig=KILL"
  ] as const

// The command line is process 1 there, so nobody reaps orphans.
const inContainer = withHidepid("--pid", "--fork", "--kill-child")

/** Runs a script under a lock, in a folder that has the program `./hidden`, and on demand its copy `./setuid`. */
const runScript = Effect.fnUntraced(function*(prefix: readonly [string, ...ReadonlyArray<string>], script: string) {
  const at = yield* folder
  execFileSync("cc", ["-pthread", "-o", `${at}/hidden`, path.join(import.meta.dirname, "hidden.c")])
  if (hasNamespaces) chownSync(at, nobody, nobody)
  if (script.includes("./setuid")) {
    copyFileSync(`${at}/hidden`, `${at}/setuid`)
    chmodSync(`${at}/setuid`, 0o4755)
  }
  return yield* start([...prefix, ...program, "run", "--grace", "200ms", "a", "--", "sh", "-c", script], {
    cwd: at,
    env: { EFFECT_LOCK_URL: `file://${at}/locks` }
  })
})

const works = (pid: number) =>
  existsSync(`/proc/${pid}`) && readdirSync(`/proc/${pid}/task`).some((thread) => isRunning(Number(thread)))

/** Waits for the pid that `./hidden` prints. */
const pidOf = Effect.fnUntraced(function*(output: () => string) {
  yield* until("it has printed its pid", () => output().endsWith("\n"))
  const pid = Number(output())
  yield* Effect.addFinalizer(() => Effect.ignore(Effect.try(() => works(pid) && process.kill(pid, "SIGKILL"))))
  return pid
})

describe("a process whose main thread has exited", () => {
  it.live("is killed before the lock is released", () =>
    Effect.gen(function*() {
      const running = yield* runScript(["env"], "./hidden threads & read line")
      const pid = yield* pidOf(running.stdout)
      yield* until("its main thread has exited", () => !isRunning(pid))
      running.write("\n")
      assert.strictEqual(yield* running.ended, 83)
      assert.include(running.stderr(), `sent SIGKILL to hidden (pid ${pid})`)
      assert.isFalse(works(pid))
    }))
})

describeAsRoot("a /proc that hides processes", { concurrent: true, namespaces: true }, () => {
  it.live("a hidden process is killed before the lock is released", () =>
    Effect.gen(function*() {
      const running = yield* runScript(withHidepid(), "./hidden & read line")
      const pid = yield* pidOf(running.stdout)
      running.write("\n")
      assert.strictEqual(yield* running.ended, 83)
      assert.include(running.stderr(), "stopped the remaining processes")
      assert.isFalse(works(pid))
    }))

  it.live("a zombie does not keep the lock", () =>
    Effect.gen(function*() {
      const running = yield* runScript(inContainer, "sleep 600 & exit 4")
      assert.strictEqual(yield* running.ended, 4)
      assert.strictEqual(running.stderr(), "")
    }))

  it.live("a hidden zombie does not keep the lock", () =>
    Effect.gen(function*() {
      // `cat` waits until the orphan has exited.
      const running = yield* runScript(inContainer, "(./hidden exit &) | cat; exit 4")
      yield* until("it has exited or complained", () => !isRunning(running.pid) || running.stderr() !== "")
      assert.strictEqual(running.stderr(), "")
      assert.strictEqual(yield* running.ended, 4)
    }))

  it.live.each([["hidden", "./hidden exit"], ["visible", "true"]])(
    "a %s zombie does not mask a hidden process of another user",
    ([, zombie]) =>
      Effect.gen(function*() {
        const running = yield* runScript(inContainer, `(${zombie} &) | cat; (./setuid root &) | cat`)
        yield* until("it has exited or complained", () => !isRunning(running.pid) || running.stderr() !== "")
        assert.match(running.stderr(), /the lock is kept until it ends.*zombie.*--init/)
      })
  )

  it.live("a zombie does not mask a hidden process of its group", () =>
    Effect.gen(function*() {
      // Process 1 outlives the command line and reaps no orphans, so only the command line can have killed `hidden`.
      const init =
        `require("node:child_process").spawnSync(process.argv[1], process.argv.slice(2), { stdio: "inherit" })
        console.error("released")
        setInterval(() => {}, 1000)`
      const running = yield* runScript(
        [...inContainer, process.execPath, "-e", init],
        "sleep 600 & ./hidden & read line"
      )
      yield* until("it has started", () => running.stdout().endsWith("\n"))
      const [first] = childrenOf(running.pid, /setInterval/)
      const status = () =>
        readFileSync(path.join("/proc", `${first}`, "root", "proc", running.stdout().trim(), "status"), "utf8")
      assert.notMatch(status(), /^State:\s+Z/m)
      running.write("\n")
      yield* until("the lock is released", () => running.stderr().includes("released"))
      assert.match(status(), /^State:\s+Z/m)
    }))
})
