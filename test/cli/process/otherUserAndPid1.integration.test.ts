/** A command of another user, and the command line as process 1 of a container. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { execFileSync } from "node:child_process"
import { chmodSync, chownSync, copyFileSync, existsSync, mkdirSync, readFileSync, statSync } from "node:fs"
import {
  effectLock,
  files,
  folder,
  inTime,
  isRunning,
  killAtEnd,
  program,
  run,
  runsUntil,
  start
} from "../../support/commandLine.ts"
import { describeAsRoot } from "../../support/describeAsRoot.ts"
import { until } from "../../support/until.ts"

const nobody = 65_534

describeAsRoot("a command that runs as another user", { concurrent: true }, () => {
  // Like sudo, this program makes its caller root. So only the test's user may enter its folder.
  const withSudo = Effect.map(folder, (at) => {
    const sudo = `${at}/sudo`
    copyFileSync(execFileSync("sh", ["-c", "command -v setpriv"], { encoding: "utf8" }).trim(), sudo)
    chmodSync(sudo, 0o4755)
    mkdirSync(`${at}/locks`)
    chownSync(`${at}/locks`, nobody, nobody)
    chmodSync(at, 0o700)
    chownSync(at, nobody, nobody)
    chmodSync(`${at}/locks`, 0o700)
    const asNobody = ["setpriv", `--reuid=${nobody}`, `--regid=${nobody}`, "--clear-groups"] as const
    const command = (script: string) => ["--", sudo, "--reuid=0", "--regid=0", "--clear-groups", "sh", "-c", script]
    return {
      at,
      run: (options: ReadonlyArray<string>, script: string) =>
        start([...asNobody, ...program, "run", ...options, "a", ...command(script)], {
          env: { EFFECT_LOCK_URL: `file://${at}/locks` }
        })
    }
  })

  it.live("a command that can't be stopped keeps the lock until it ends, and the exit code is 81", () =>
    Effect.gen(function*() {
      const { at, run: start } = yield* withSudo
      const script = `echo $$ > ${at}/pid; while ! test -f ${at}/end; do sleep 0.05; done`
      const running = yield* inTime(Effect.gen(function*() {
        const running = yield* start(["--at-most-for", "1s", "--grace", "100ms"], script)
        const isReported = () => running.stderr().includes("could not be stopped")
        return (yield* runsUntil(running, "it can't be stopped", isReported)) ? running : undefined
      }))
      yield* until("it has written its pid", () => existsSync(`${at}/pid`) && statSync(`${at}/pid`).size > 0)
      assert.isTrue(isRunning(Number(readFileSync(`${at}/pid`, "utf8"))))
      const env = { EFFECT_LOCK_URL: `file://${at}/locks` }
      const other = yield* Effect.scoped(Effect.gen(function*() {
        const other = yield* startAsNobody(["run", "--try", "a", "--", "true"], env)
        return yield* other.ended
      }))
      assert.strictEqual(other, 75)
      execFileSync("touch", [`${at}/end`])
      assert.strictEqual(yield* running.ended, 81, running.stderr())
    }))

  it.live("a background process that can't be stopped finishes under the lock, which is no failure", () =>
    Effect.gen(function*() {
      const { at, run: start } = yield* withSudo
      const running = yield* start(["--grace", "100ms"], `while ! test -f ${at}/end; do sleep 0.05; done &`)
      yield* until("it is reported", () => running.stderr().includes("the lock is kept until it ends"))
      execFileSync("touch", [`${at}/end`])
      assert.strictEqual(yield* running.ended, 0, running.stderr())
    }))

  it.live("a signal that can't be forwarded is reported at once", () =>
    Effect.gen(function*() {
      const { at, run: start } = yield* withSudo
      const running = yield* start([], `echo here; while ! test -f ${at}/end; do sleep 0.05; done; exit 3`)
      yield* until("it runs", () => running.stdout() !== "")
      running.signal("SIGTERM")
      yield* until(
        "the failure is reported",
        () => /cannot be sent SIGTERM: put sudo before/.test(running.stderr())
      )
      execFileSync("touch", [`${at}/end`])
      assert.strictEqual(yield* running.ended, 3)
    }))

  const startAsNobody = (args: ReadonlyArray<string>, env: Readonly<Record<string, string>>) =>
    start(["setpriv", `--reuid=${nobody}`, `--regid=${nobody}`, "--clear-groups", ...program, ...args], { env })
})

describeAsRoot("the command line as process 1", { concurrent: true, namespaces: true }, () => {
  const contained = (args: ReadonlyArray<string>, env: Readonly<Record<string, string>>) =>
    start(["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", ...program, ...args], { env })

  it.live("an unreaped zombie does not keep the lock", () =>
    Effect.gen(function*() {
      const running = yield* contained(["run", "a", "--", "sh", "-c", "(sleep 600 &) ; exit 4"], yield* files)
      assert.strictEqual(yield* running.ended, 4)
      assert.strictEqual(running.stderr(), "")
    }))

  it.live("SIGTERM ends the command, and the program with its code", () =>
    Effect.gen(function*() {
      const running = yield* contained(["run", "a", "--", "sh", "-c", "echo here; exec sleep 600"], yield* files)
      yield* until("it runs", () => running.stdout() !== "")
      const children = readFileSync(`/proc/${running.pid}/task/${running.pid}/children`, "utf8")
      process.kill(Number(children.trim().split(" ")[0]), "SIGTERM")
      assert.strictEqual(yield* running.ended, 143)
    }))
})

describe("a key that is held by a dead command line", () => {
  it.live("the next command gets the lock", () =>
    Effect.gen(function*() {
      const env = yield* files
      const first = yield* effectLock(["run", "a", "--", "sh", "-c", "echo $$; exec sleep 600"], { env })
      yield* until("it runs", () => first.stdout().endsWith("\n"))
      yield* killAtEnd(Number(first.stdout()))
      first.signal("SIGKILL")
      assert.strictEqual((yield* run(["run", "--wait", "1m", "a", "--", "true"], { env })).code, 0)
      assert.isFalse(isRunning(Number(first.stdout())))
    }))

  // Only a fencing token protects against such a process.
  it.live("the lock is free even if a process that left the command's session still runs", () =>
    Effect.gen(function*() {
      const env = yield* files
      const first = yield* effectLock(["run", "a", "--", "sh", "-c", "setsid sh -c 'echo $$; exec sleep 600' & wait"], {
        env
      })
      yield* until("it runs", () => first.stdout().endsWith("\n"))
      yield* killAtEnd(Number(first.stdout()))
      first.signal("SIGKILL")
      assert.strictEqual((yield* run(["run", "a", "--", "true"], { env })).code, 0)
      assert.isTrue(isRunning(Number(first.stdout())))
    }))
})
