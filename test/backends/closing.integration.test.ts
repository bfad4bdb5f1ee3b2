/** A layer that closes while a lock is held can still release it. For the stores, see records/clients. */
import { NodeRedis } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Layer, Logger, Scope } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as EffectRedis from "effect-lock/layers/EffectRedis"
import * as Gcs from "effect-lock/layers/Gcs"
import { HttpClient } from "effect/http"
import { faultProxy } from "../support/servers/FaultProxy.ts"
import { GcsServer } from "../support/servers/GcsServer.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"

const isFreeAfterClosing = Effect.fnUntraced(
  function*<E>(made: Effect.Effect<LockBackend["Service"], E, Scope.Scope>, meanwhile: Effect.Effect<void>) {
    const layer = yield* Scope.make()
    const locks = yield* Scope.provide(made, layer)
    yield* Effect.provideService(withLock("k", { ttl: "10 minutes", operationTimeout: "1 minute" }), LockBackend, locks)
    yield* meanwhile
    yield* Scope.close(layer, Exit.void)
    assert.isEmpty(yield* (yield* made).inspect({ key: "k", budget: Duration.minutes(1) }))
  },
  Effect.scoped,
  Effect.provide(Logger.layer([]))
)

describe("a layer that closes", () => {
  it.live("the Cloud Storage layer fetches new credentials for its last release", () =>
    Effect.gen(function*() {
      let authorization = "Bearer old"
      const authClient = { getRequestHeaders: async () => ({ authorization }) }
      const storage = { apiEndpoint: "https://127.0.0.1:1", useAuthWithCustomEndpoint: true, authClient }
      const client = HttpClient.tapRequest(
        new GcsServer().client,
        ({ headers }) => Effect.sync(() => assert.strictEqual(headers["authorization"], authorization))
      )
      const made = Gcs.make({ bucket: "locks", storage, expiry: "serverDate" })
      const replace = Effect.sync(() => authorization = "Bearer new")
      yield* isFreeAfterClosing(Effect.provideService(made, HttpClient.HttpClient, client), replace)
    }))

  it.live.skipIf(!isInstalled("redis-server"))(
    "the layer on Effect's Redis takes a new connection for its last release",
    () =>
      Effect.gen(function*() {
        const proxy = yield* faultProxy((yield* redisServer()).port)
        const redis = yield* Layer.build(NodeRedis.layer({ url: `redis://127.0.0.1:${proxy.port}` }))
        const made = Effect.flatMap(
          Effect.scope,
          (scope) => EffectRedis.make().pipe(Scope.provide(scope), Effect.provideContext(redis))
        )
        yield* isFreeAfterClosing(made, proxy.reset)
      })
  )
})
