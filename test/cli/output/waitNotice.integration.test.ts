/** `run` and `acquire` at a real terminal, which script(1) provides. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { folder, program, quoted, run, start } from "../../support/commandLine.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

const notice = /^effect-lock: waiting for lock "k", which is held by .*heldFor=deploy/m

describe.skipIf(!isInstalled("script"))("a command that waits", { concurrent: true }, () => {
  it.live.each([
    { args: ["run", "k", "--", "true"], impatient: ["run", "--wait", "3s", "k", "--", "true"] },
    {
      args: ["acquire", "k", "--owner", "me", "--ttl", "1h"],
      impatient: ["acquire", "k", "--owner", "me", "--ttl", "1h", "--wait", "3s"]
    }
  ])(
    "$args.0 names the holder only at a terminal, and then gets the lock",
    ({ args, impatient }) =>
      Effect.gen(function*() {
        const env = { EFFECT_LOCK_URL: `sqlite://${yield* folder}/locks.db?migrate=true`, SHELL: "/bin/sh" }
        assert.strictEqual((yield* run(["acquire", "k", "--owner", "deploy", "--ttl", "1h"], { env })).code, 0)
        const terminal = yield* start(["script", "-qfec", `exec ${quoted([...program, ...args])}`, "/dev/null"], {
          env
        })
        const piped = yield* run(impatient, { env })
        assert.strictEqual(piped.code, 80)
        assert.notMatch(piped.stderr, notice)

        yield* until("the terminal shows a line", () => terminal.stdout().includes("waiting"))
        assert.match(terminal.stdout(), notice)
        yield* run(["release", "k", "--owner", "deploy"], { env })
        assert.strictEqual(yield* terminal.ended, 0)
      })
  )
})
