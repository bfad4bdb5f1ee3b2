/** Faults that arise when a pool opens a session, and how a backend gets past them. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Logger, Redacted } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import { failureOf, operationsWith } from "../../support/backends/operations.ts"
import { locksOn, mysqlClient, on, postgresClient } from "../../support/backends/sqlClients.ts"
import { immediately } from "../../support/immediately.ts"
import { mariadbServer } from "../../support/servers/MariadbServer.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { relay } from "../../support/servers/relay.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { inTime, until } from "../../support/until.ts"

const operations = operationsWith({ ttl: "10 minutes", budget: "1 minute" })

describe.skipIf(!hasPostgres)("a PgClient whose password effect dies", () => {
  const server = oncePerFile(postgresServer())
  const exception = new Error("the issuer is down")

  /** A backend, and a way to end its connections while the password effect dies. */
  const setUp = Effect.fnUntraced(function*(options?: Sql.Options) {
    const { port } = yield* server
    const [root, network] = [yield* postgresClient(port), yield* relay(port)]
    yield* on(root)(Sql.migrate())
    const source = { isDown: false, deaths: 0 }
    const password = Effect.suspend(() => {
      if (!source.isDown) return Effect.succeed(Redacted.make("token"))
      source.deaths++
      return Effect.die(exception)
    })
    const backend = yield* locksOn(yield* postgresClient(network.port, { password }), options)
    const fail = Effect.sync(() => {
      source.isDown = true
      network.reset()
    })
    return { backend, fail, source, rival: operations(yield* locksOn(root)) }
  })

  it.live("fails at once if it has never worked", () =>
    Effect.gen(function*() {
      const { backend, fail } = yield* setUp()
      yield* fail
      const { isRetryable, message, reason } = yield* failureOf(operations(backend).inspect())
      assert.deepStrictEqual([reason._tag, isRetryable], ["Unauthorized", false])
      assert.match(message, /password effect died.*"Error: the issuer is down"/)
      assert.strictEqual(reason.cause, exception)
    }))

  it.live.each(["poll", "listen"] as const)("keeps a waiter with wakeUp %s", (wakeUp) =>
    Effect.gen(function*() {
      const { backend, fail, rival, source } = yield* setUp({ wakeUp })
      const { handle } = yield* rival.acquire("rival", { key: wakeUp })
      yield* operations(backend).inspect()
      const waiter = yield* Lock.guard(Effect.succeed("served"), wakeUp, { outageBudget: "5 minutes" }).pipe(
        Effect.provideService(LockBackend, backend),
        Effect.forkChild(immediately)
      )
      yield* fail
      yield* until("the waiter has tried again", () => source.deaths > 3 || waiter.pollUnsafe() !== undefined)
      source.isDown = false
      yield* rival.release("rival", handle, { key: wakeUp })
      assert.strictEqual(yield* inTime("the waiter is served", Fiber.join(waiter)), "served")
    }).pipe(Effect.provide(Logger.layer([]))))

  it.live("retries a renewal, and a release that first pings the server on the spare client", () =>
    Effect.gen(function*() {
      const { backend, fail, source } = yield* setUp()
      const locks = operations(backend)
      const { handle } = yield* locks.acquire("a")
      yield* fail
      const release = locks.release("a", handle, { afterSilence: true })
      for (const request of [Effect.asVoid(locks.renew("a", handle)), Effect.asVoid(release)]) {
        const { isRetryable } = yield* until(
          "the request needs a new connection",
          failureOf(request),
          ({ reason }) => reason.cause === exception
        )
        assert.isTrue(isRetryable)
      }
      source.isDown = false
      assert.strictEqual(yield* release, "Released")
    }))
})

describe.skipIf(!isInstalled("mariadbd"))("a MariaDB session that began during a fault", () => {
  const server = oncePerFile(mariadbServer())
  const faults = [
    ["grant", "REVOKE INSERT, UPDATE ON app.* FROM app", "GRANT INSERT, UPDATE ON app.* TO app"],
    ["read-only default", "SET GLOBAL tx_read_only = 1", "SET GLOBAL tx_read_only = 0"]
  ] as const

  it.live.each(faults)("keeps its %s, so the error says to reconnect", ([key, begin, end]) =>
    Effect.gen(function*() {
      const { port } = yield* server
      const root = yield* mysqlClient(port, { maxConnections: 1 })
      yield* root`CREATE DATABASE IF NOT EXISTS app`
      yield* on(root)(Sql.migrate({ table: "app.effect_lock" }))
      yield* root`CREATE USER IF NOT EXISTS app`
      yield* root`GRANT SELECT, INSERT, UPDATE ON app.* TO app`
      const open = Effect.flatMap(mysqlClient(port, { username: "app", database: "app", maxConnections: 1 }), locksOn)
      yield* root.unsafe(begin)
      const early = operations(yield* open, { key })
      yield* root.unsafe(end)
      assert.match(
        (yield* failureOf(early.tryAcquire("a"))).message,
        /reconnect (it|the client) or restart this process/
      )
      yield* operations(yield* open, { key }).acquire("b")
    }))
})
