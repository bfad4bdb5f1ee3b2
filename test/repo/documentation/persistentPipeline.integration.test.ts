/** Runs the pipeline of docs/persistent.md as CI services do: each step is a file under `bash -e`. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Lock, LockBackend, PersistentLock } from "effect-lock"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { backendAt } from "../../support/backends/storeLocks.ts"
import { folder, isRunning, killAtEnd, program, quoted, type Running, start } from "../../support/commandLine.ts"
import { blocksOf } from "../../support/pages/CodeBlock.ts"
import { sectionOf } from "../../support/pages/pages.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { relayedUrl } from "../../support/servers/relay.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

const { code } = blocksOf("", sectionOf("docs/persistent.md", "A pipeline"))[0]!
const [, acquire = "", deploy = "", release = ""] = code.split(/^#.*\n/m)

const rival = { owner: "rival", ttl: "1 hour", wait: 0 } as const

/** Both programs print their name and pid. `deploy.sh` then runs until it is stopped. */
const pipeline = Effect.gen(function*() {
  const [{ url }, cwd] = [yield* redisServer(), yield* folder]
  const link = yield* relayedUrl(url)
  for (const [name, command] of [["effect-lock", `${quoted(program)} "$@"`], ["deploy.sh", "sleep 900"]] as const) {
    writeFileSync(path.join(cwd, name), `#!/bin/sh\necho "${name} $$"\nexec ${command}\n`, { mode: 0o755 })
  }
  const env = { PATH: [cwd, process.env["PATH"]].join(path.delimiter), EFFECT_LOCK_URL: link.url, RUN_ID: "run" }
  let steps = 0
  const step = (lines: string, flags = "-e") => {
    const file = path.join(cwd, `step-${steps++}.sh`)
    writeFileSync(file, lines)
    return start(["bash", flags, file], { cwd, env })
  }
  const pass = (lines: string) =>
    Effect.flatMap(step(lines), ({ ended, stderr }) => Effect.map(ended, (code) => assert.equal(code, 0, stderr())))
  return { link, pass, step, onServer: Effect.provideService(LockBackend, yield* backendAt(url)) }
})

/** Signals only the step's own process, as GitHub's runner does, and checks that the program `name` ends with it. */
const cancel = Effect.fnUntraced(function*(step: Running, name: string) {
  const pidOf = () => Number(new RegExp(`^${name} (\\d+)\n`, "m").exec(step.stdout())?.[1])
  yield* until(`${name} has started`, () => pidOf() > 0)
  yield* killAtEnd(pidOf())
  step.signal("SIGTERM")
  yield* until("the step has ended", () => !isRunning(step.pid))
  assert.isFalse(isRunning(pidOf()), `${name} has outlived its step`)
})

describe.skipIf(!isInstalled("redis-server"))("the pipeline", () => {
  it.live.each(["-e", "+e"])(
    "a step whose lock is lost fails before its next line, under bash %s",
    (flags) =>
      Effect.gen(function*() {
        const { onServer, pass, step } = yield* pipeline
        yield* pass(acquire)
        assert.isTrue(yield* onServer(PersistentLock.release("production", { owner: "run" })))
        yield* onServer(PersistentLock.acquire("production", rival))
        const { ended, pid, stdout } = yield* step(`${deploy}echo migrating\n`, flags)
        yield* until("the step ends or deploys", () => !isRunning(pid) || stdout().includes("deploy.sh"))
        assert.notMatch(stdout(), /deploy\.sh|migrating/)
        assert.strictEqual(yield* ended, 79)
        yield* pass(release)
        assert.isTrue(yield* onServer(PersistentLock.release("production", rival)))
      })
  )

  it.live("a run that is cancelled while it waits does not take the lock afterwards", () =>
    Effect.gen(function*() {
      const { link, onServer, pass, step } = yield* pipeline
      yield* onServer(PersistentLock.acquire("production", rival))
      const waiting = yield* step(acquire)
      yield* until("the run has connected", () => link.clients().length > 0)
      yield* cancel(waiting, "effect-lock")
      yield* pass(release)
      assert.isTrue(yield* onServer(PersistentLock.release("production", rival)))
      assert.isEmpty(yield* onServer(Lock.inspect("production")))
    }))

  it.live("a cancelled deployment ends before its lock is released", () =>
    Effect.gen(function*() {
      const { onServer, pass, step } = yield* pipeline
      const rivalAcquires = Effect.isSuccess(onServer(PersistentLock.acquire("production", rival)))
      yield* pass(acquire)
      yield* cancel(yield* step(deploy), "deploy.sh")
      assert.isFalse(yield* rivalAcquires)
      yield* pass(release)
      assert.isTrue(yield* rivalAcquires)
    }))
})
