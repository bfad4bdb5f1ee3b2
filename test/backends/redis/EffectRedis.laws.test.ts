import { NodeRedis } from "@effect/platform-node"
import { Effect, Layer } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as EffectRedis from "effect-lock/layers/EffectRedis"
import { BackendLaws } from "effect-lock/testing"
import { faultProxy } from "../../support/servers/FaultProxy.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { testLaws } from "../../support/testLaws.ts"

const sharedServer = oncePerFile(redisServer())
const open = (url: string, options?: EffectRedis.Options) =>
  Effect.flatMap(
    Effect.orDie(Layer.build(NodeRedis.layer({ url }))),
    (redis) => Effect.provideContext(EffectRedis.make(options), redis)
  )

const environment = Effect.gen(function*() {
  const { port, url } = yield* sharedServer
  return BackendLaws.LawEnvironment.make({
    first: yield* open(url),
    second: yield* open(url),
    withNamespace: (namespace) => open(url, { namespace }),
    silent: Effect.gen(function*() {
      const proxy = yield* faultProxy(port)
      const backend = yield* open(`redis://127.0.0.1:${proxy.port}`)
      yield* Effect.scoped(withLock("warm")).pipe(Effect.provideService(LockBackend, backend), Effect.ignore)
      yield* proxy.blackHole
      // Version 4.1 of the service waits for its connections when it closes.
      yield* Effect.addFinalizer(() => proxy.refuse)
      return backend
    }),
    contenders: 20,
    acquisitions: 300,
    positions: 60
  })
})

await testLaws.skipIf(!isInstalled("redis-server"))("Effect's Redis keeps the laws", environment, { concurrent: true })
