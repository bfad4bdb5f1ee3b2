/** Runs `verify` and `drill` briefly, for the tests of their permissions and of the commands that `verify` prints. */
import { assert } from "@effect/vitest"
import { Effect } from "effect"
import { effectLock, run, runsUntil } from "../../../support/commandLine.ts"

/** Interrupts `verify` once it has passed a test that uses a second namespace. Returns its standard error. */
export const verifyBriefly = Effect.fnUntraced(function*(url: string) {
  const verify = yield* effectLock(["verify", "--json", url])
  const isRunning = yield* runsUntil(
    verify,
    "verify tests namespaces",
    () => verify.stdout().includes("namespace/apart")
  )
  assert.isTrue(isRunning, verify.stderr())
  assert.notInclude(verify.stdout(), "Broken")
  verify.signal("SIGINT")
  yield* verify.ended
  return verify.stderr()
}, Effect.scoped)

/** Expects both commands to name the namespaces that they need, and to work after `grant`. */
export const assertCommandsNeed = Effect.fnUntraced(function*(url: string, grant: Effect.Effect<unknown>) {
  for (const command of ["verify", "drill"]) {
    const { code, stderr } = yield* run([command, url])
    assert.strictEqual(code, 77, stderr)
    assert.include(stderr, `namespaces that begin with effect-lock-${command}-`)
  }
  yield* grant
  const [drill] = yield* Effect.all([run(["drill", url, "--workers", "2", "--for", "1s"]), verifyBriefly(url)], {
    concurrency: 2
  })
  assert.strictEqual(drill.code, 0, drill.stderr)
})
