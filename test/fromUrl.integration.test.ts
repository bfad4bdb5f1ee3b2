/** Locks by URL, on the servers that they name. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, type Layer, Logger, Option, Redacted } from "effect"
import { Lock, LockBackend, type LockBackendError, withLock, withLockIfAvailable } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { closedPort } from "./support/servers/closedPort.ts"
import { redisServer } from "./support/servers/RedisServer.ts"
import { isInstalled } from "./support/servers/ServerProcess.ts"
import { urls } from "./support/servers/urls.ts"

type Locks = Layer.Layer<LockBackend, LockBackendError>

/** Two programs that were given the same URL exclude each other; one in another namespace does not. */
const excludes = (url: string, backend: string) =>
  Effect.gen(function*() {
    // A busy machine answers late while so many servers start.
    const defaults = { ttl: "5 minutes", operationTimeout: "1 minute" } as const
    const at = (options?: FromUrl.Options): Locks => FromUrl.layer(Redacted.make(url), { defaults, ...options })
    const taken = (options?: FromUrl.Options) =>
      Effect.map(
        Effect.provide(Effect.scoped(withLockIfAvailable("k")), at(options)),
        Option.isSome
      )
    yield* Effect.gen(function*() {
      assert.strictEqual((yield* LockBackend).name, backend)
      const lease = yield* withLock("k")
      assert.isFalse(yield* taken())
      assert.isTrue(yield* taken({ namespace: "other" }))
      assert.deepStrictEqual((yield* Lock.inspect("k")).map(({ ownerId }) => ownerId), [lease.ownerId])
    }).pipe(Effect.scoped, Effect.provide(at()))
    assert.isTrue(yield* taken())
  }).pipe(Effect.provide(Logger.layer([])))

describe("the URL of each backend", { concurrent: true }, () => {
  for (const { backend, isInstalled, scheme, url } of urls) {
    it.live.skipIf(!isInstalled)(
      `two layers with the same ${scheme}: URL exclude each other`,
      // The server may have TLS or not.
      () => Effect.flatMap(url, (url) => excludes(scheme === "mysql" ? `${url}?ssl-mode=PREFERRED` : url, backend))
    )
  }
})

describe("sockets and failures", () => {
  const failure = (layer: Layer.Layer<LockBackend, unknown>) =>
    Effect.flip(Effect.provide(Effect.scoped(withLock("k", { outageBudget: 0 })), layer))

  it.live.skipIf(!isInstalled("redis-server"))(
    "the URL of a Unix socket reaches the same locks as the server's port",
    () =>
      Effect.gen(function*() {
        const { directory, port } = yield* redisServer("--unixsocket", "redis.sock")
        yield* Effect.scoped(Effect.gen(function*() {
          yield* withLock("k")
          const other = FromUrl.layer(`redis+unix://${directory}/redis.sock?db=1`)
          assert.isTrue(Option.isNone(yield* Effect.provide(Effect.scoped(withLockIfAvailable("k")), other)))
        })).pipe(Effect.provide(FromUrl.layer(`valkey://:@127.0.0.1:${port}/1/`)))
      })
  )

  it.live("the URL of a database that is down fails with Unreachable", () =>
    Effect.gen(function*() {
      const port = yield* closedPort
      for (const scheme of ["postgres", "mysql"]) {
        const error = yield* failure(FromUrl.layer(Redacted.make(`${scheme}://u@127.0.0.1:${port}/d`)))
        assert.match(String(error), /Unreachable/, scheme)
      }
    }))

  it.live("the URL of a database file that can't be opened fails with the reason", () =>
    Effect.gen(function*() {
      const error = yield* failure(FromUrl.layer(`sqlite://${import.meta.filename}/locks.db`))
      assert.include(String(error), "the database file can't be opened (SQLITE_14)")
    }))
})
