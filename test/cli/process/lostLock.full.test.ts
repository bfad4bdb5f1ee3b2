/** The command ends before another gets its lock: the slow histories. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import { on, postgresClient } from "../../support/backends/sqlClients.ts"
import { childrenOf, effectLock } from "../../support/commandLine.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import { checkSuccession, signal } from "./succession.ts"

describe.skipIf(!isInstalled("redis-server"))("a lost lock on Redis", { concurrent: true }, () => {
  const redis = Effect.map(redisServer(), (server) => ({ server, env: { EFFECT_LOCK_URL: server.url } }))

  it.live("the command is stopped with a message if the watchdog is killed", () =>
    Effect.gen(function*() {
      const { env } = yield* redis
      const first = yield* checkSuccession(
        env,
        ({ pid }) =>
          Effect.sync(() => childrenOf(pid, /watchdog\.mjs/).forEach((watchdog) => process.kill(watchdog, "SIGKILL")))
      )
      assert.strictEqual(yield* first.ended, 79)
      assert.match(first.stderr(), /watchdog process was killed; .*node was stopped/)
    }))

  for (const words of [["ignore-sigterm"], []]) {
    it.live(
      `the command ends before the next one starts if the server hangs and it ${
        words[0] === "ignore-sigterm" ? "ignores" : "obeys"
      } SIGTERM`,
      () =>
        Effect.gen(function*() {
          const { env, server } = yield* redis
          const first = yield* checkSuccession(env, (first) =>
            Effect.gen(function*() {
              yield* server.signal("SIGSTOP")
              assert.strictEqual(yield* first.ended, 79)
              yield* server.signal("SIGCONT")
            }), words)
          assert.match(first.stderr(), /could not be renewed in time; .*node was stopped/)
        })
    )
  }

  it.live("a command that waited for its lock runs to its end", () =>
    Effect.gen(function*() {
      const { env } = yield* redis
      const first = yield* effectLock(["run", "a", "--", "sh", "-c", "echo here; read line"], { env })
      yield* until("the first one runs", () => first.stdout() !== "")
      const second = yield* effectLock(["run", "--verbose", "a", "--", "sleep", "4"], { env })
      yield* until("the second one waits", () => second.stderr().includes("waiting"))
      first.write("end\n")
      assert.strictEqual(yield* first.ended, 0)
      assert.strictEqual(yield* second.ended, 0, second.stderr())
    }))
})

describe.skipIf(!hasPostgres)("a lost lock on PostgreSQL", () => {
  it.live("the command ends before the next one starts if the command line gets SIGKILL", () =>
    Effect.gen(function*() {
      const { port } = yield* postgresServer()
      yield* Effect.scoped(Effect.flatMap(postgresClient(port), (client) => on(client)(Sql.migrate())))
      const EFFECT_LOCK_URL = `postgres://postgres@127.0.0.1:${port}/postgres`
      yield* Effect.forEach(
        ["a", "b", "c"],
        (EFFECT_LOCK_NAMESPACE) => checkSuccession({ EFFECT_LOCK_URL, EFFECT_LOCK_NAMESPACE }, signal("SIGKILL"))
      )
    }))
})
