/** `drill` on real servers: two masters behind one address. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { existsSync } from "node:fs"
import { effectLock, inTime } from "../../support/commandLine.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { redisBalancer } from "../../support/servers/RedisBalancer.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { options } from "./drillReports.ts"

describe.skipIf(!isInstalled("redis-server"))("a drill", { concurrent: true }, () => {
  it.live("a drill of two masters behind one address finds two holders at once", () =>
    Effect.gen(function*() {
      const servers = yield* Effect.all([redisServer(), redisServer()])
      const { url } = yield* redisBalancer((connection) => servers[connection % 2]!.port)
      const drill = yield* inTime(Effect.gen(function*() {
        const drill = yield* effectLock(["drill", ...options, "--for", "8s", url])
        yield* drill.ended
        // On a slow machine, the drill can end before the first worker has overlapped with another.
        return /^ +w1 │.*!.*│$/m.test(drill.stdout()) ? drill : undefined
      }))
      assert.strictEqual(yield* drill.ended, 1, drill.stdout() + drill.stderr())
      assert.match(
        drill.stdout(),
        /two holders at once +\d+\n +w\d#\d+ was granted the lock, with token \d+, while w\d#/
      )
      assert.match(drill.stdout(), /^ +nobody │/m)
    }))

  it.live("a drill fails before it starts if its picture can't be written", () =>
    Effect.gen(function*() {
      const drill = yield* effectLock([
        "drill",
        "--svg",
        "/nowhere/drill.svg",
        `redis://127.0.0.1:${yield* closedPort}`
      ])
      assert.strictEqual(yield* drill.ended, 64)
      assert.match(drill.stderr(), /^effect-lock: --svg: ENOENT/)
    }))

  it.live("a drill exits with 69 if the server is down", () =>
    Effect.gen(function*() {
      const drill = yield* effectLock(["drill", ...options, "--url", `redis://127.0.0.1:${yield* closedPort}`])
      assert.strictEqual(yield* drill.ended, 69)
      assert.match(drill.stderr(), /^effect-lock: redis: .*Unreachable/m)
      assert.isFalse(existsSync("drill.svg"))
    }))
})
