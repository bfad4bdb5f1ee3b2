/** The MySQL client connects while it is built. A first call must keep its limits all the same. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer } from "effect"
import * as FromUrl from "effect-lock/fromUrl"
import * as Sql from "effect-lock/layers/Sql"
import { fromUrl } from "effect-lock/promises/fromUrl"
import { mysqlClient, on } from "../support/backends/sqlClients.ts"
import { mariadbServer } from "../support/servers/MariadbServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { failure, isFree, nameOf, never } from "./calls.ts"

const started = Effect.gen(function*() {
  const server = yield* mariadbServer()
  yield* Effect.scoped(Effect.flatMap(mysqlClient(server.port), (client) => on(client)(Sql.migrate())))
  // The driver's own limit is longer than the test's.
  return { server, url: `mysql://root@127.0.0.1:${server.port}/mysql?connectTimeout=1h` as const }
})

describe.skipIf(!isInstalled("mariadbd"))("before MySQL has answered once", () => {
  it.live("calls and close end while the server is frozen, and a later call is served", () =>
    Effect.gen(function*() {
      const { server, url } = yield* started
      const [closing, locks] = [fromUrl(url), fromUrl(url)]
      yield* Effect.acquireRelease(server.signal("SIGSTOP"), () => server.signal("SIGCONT"))
      yield* Effect.promise(async () => {
        const operationTimeout = "100ms"
        const calls = [
          locks.withLock("a", { wait: "200ms", operationTimeout }, never),
          isFree(locks, "b", { operationTimeout }),
          isFree(closing, "c", { operationTimeout })
        ]
        for (const error of await Promise.all(calls.map(failure))) assert.match(nameOf(error), /^LockBackendError/)
        await closing.close()
      })
      yield* server.signal("SIGCONT")
      assert.strictEqual(
        yield* Effect.promise(() => locks.withLock("a", () => "served").finally(locks.close)),
        "served"
      )
    }))

  it.live("a call waits for a server that is down, while the layer of the same URL fails", () =>
    Effect.gen(function*() {
      const { server, url } = yield* started
      yield* server.stop
      assert.strictEqual((yield* Effect.flip(Layer.build(FromUrl.layer(url)))).operation, "build")
      const { promise: warned, resolve: warn } = Promise.withResolvers<string>()
      const locks = fromUrl(url, { logger: { info() {}, warn, error() {} } })
      const call = locks.withLock("a", { outageBudget: "1h" }, () => "served").finally(locks.close)
      assert.match(yield* Effect.promise(() => Promise.race([warned, call])), /is unreachable/)
      yield* server.start
      assert.strictEqual(yield* Effect.promise(() => call), "served")
    }))

  it.live("a wrong password is refused at once", () =>
    Effect.gen(function*() {
      const locks = fromUrl((yield* started).url.replace("root@", "nobody:wrong@"))
      const error = yield* Effect.promise(() => failure(locks.withLock("a", never)).finally(locks.close))
      assert.strictEqual(nameOf(error), "LockBackendError(Unauthorized)")
    }))
})
