/** Locks by URL, on the servers that they name. */
import { assert, describe, it } from "@effect/vitest"
import { ConfigProvider, Effect, type Layer, Option, Redacted } from "effect"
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
    const defaults = { ttl: "1 minute", operationTimeout: "20 seconds" } as const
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
  })

describe("a URL of", { concurrent: true }, () => {
  for (const { backend, isInstalled, scheme, url } of urls) {
    it.live.skipIf(!isInstalled)(
      `${scheme}: leads to locks there`,
      // The server may have TLS or not.
      () => Effect.flatMap(url, (url) => excludes(scheme === "mysql" ? `${url}?ssl-mode=PREFERRED` : url, backend))
    )
  }
})

describe("a URL", () => {
  const failure = (layer: Layer.Layer<LockBackend, unknown>) =>
    Effect.flip(Effect.provide(Effect.scoped(withLock("k", { outageBudget: 0 })), layer))

  it.live("of memory leads to locks of this layer", () =>
    Effect.provide(Effect.scoped(withLock("k")), FromUrl.layer("memory:")))

  it.live("that can't be fails as a misconfigured backend, without its password", () =>
    Effect.gen(function*() {
      const error = yield* failure(FromUrl.layer(Redacted.make("redis://:s3cr3t@a:1,b:2")))
      assert.include(String(error), "url: build failed: Misconfigured: redis: takes one host")
      assert.notInclude(`${error} ${JSON.stringify(error)}`, "s3cr3t")
    }))

  it.live.skipIf(!isInstalled("redis-server"))(
    "of a socket leads to the locks of its server",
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

  it.live("of a database that is not there is an outage", () =>
    Effect.gen(function*() {
      const port = yield* closedPort
      for (const scheme of ["postgres", "mysql"]) {
        const error = yield* failure(FromUrl.layer(Redacted.make(`${scheme}://u@127.0.0.1:${port}/d`)))
        assert.match(String(error), /Unreachable/, scheme)
      }
    }))

  it.live("of a database that can't be opened says why", () =>
    Effect.gen(function*() {
      const error = yield* failure(FromUrl.layer(`sqlite://${import.meta.filename}/locks.db`))
      assert.include(String(error), "the database file can't be opened (SQLITE_14)")
    }))

  it.live("comes from the configuration, by default from EFFECT_LOCK_URL", () =>
    Effect.gen(function*() {
      const configured = (values: Readonly<Record<string, string>>, layer: ReturnType<typeof FromUrl.layerConfig>) =>
        Effect.provide(Effect.scoped(withLock("k")), layer).pipe(
          Effect.provideService(ConfigProvider.ConfigProvider, ConfigProvider.fromUnknown(values))
        )
      yield* configured({ EFFECT_LOCK_URL: "memory:" }, FromUrl.layerConfig())
      yield* configured({ LOCKS: "memory:" }, FromUrl.layerConfig({ variable: "LOCKS" }))
      assert.include(String(yield* Effect.flip(configured({}, FromUrl.layerConfig()))), "EFFECT_LOCK_URL")
    }))
})
