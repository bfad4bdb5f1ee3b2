/** What root creates would shut out the application's user, so the operator's subcommands create nothing. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { readdirSync } from "node:fs"
import { effectLock, folder, run } from "../support/commandLine.ts"
import { describeAsRoot } from "../support/describeAsRoot.ts"
import { until } from "../support/until.ts"

const exitCodes = {
  "inspect a": 0,
  "inspect a --quiet": 1,
  "list": 0,
  "break a 1": 1,
  "jobs": 1,
  "pause a --for 1h": 1,
  "resume a": 1,
  "stop a": 1,
  "rerun a": 1,
  "prune --older-than 1d": 0
}

describeAsRoot("an operator's subcommands", {}, () => {
  it.live.each(Object.entries(exitCodes))(
    "%s creates no directory and no SQLite file",
    ([command, exitCode]) =>
      Effect.gen(function*() {
        const at = yield* folder
        const onFiles = yield* run([...command.split(" "), "--url", `file://${at}/app/locks`])
        assert.strictEqual(onFiles.code, exitCode, onFiles.stderr)
        const onSqlite = yield* run([...command.split(" "), "--url", `sqlite://${at}/locks.db`])
        assert.strictEqual(onSqlite.code, 78)
        assert.match(onSqlite.stderr, /locks\.db does not exist.*effect-lock migrate/)
        assert.deepStrictEqual(readdirSync(at), [])
      })
  )

  it.live("--watch shows a lock in a directory that is created later", () =>
    Effect.gen(function*() {
      const at = yield* folder
      const env = { EFFECT_LOCK_URL: `file://${at}/locks` }
      const watching = yield* effectLock(["inspect", "a", "--watch", "--json"], { env })
      yield* until("it shows the free lock", () => watching.stdout() === `{"key":"a","holders":[]}\n`)
      assert.deepStrictEqual(readdirSync(at), [])
      yield* effectLock(["run", "a", "--", "sleep", "600"], { env })
      yield* until("it shows the holder", () => watching.stdout().includes("ownerId"))
    }))
})
