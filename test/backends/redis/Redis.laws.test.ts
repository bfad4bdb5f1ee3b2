import { Effect } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import { BackendLaws } from "effect-lock/testing"
import { faultProxy } from "../../support/servers/FaultProxy.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { testLaws } from "../../support/testLaws.ts"

const sharedServer = oncePerFile(redisServer())

const environment = Effect.gen(function*() {
  const { port, url } = yield* sharedServer
  return BackendLaws.LawEnvironment.make({
    first: yield* Redis.make({ url }),
    second: yield* Redis.make({ url }),
    withNamespace: (namespace) => Redis.make({ url, namespace }),
    silent: Effect.gen(function*() {
      const proxy = yield* faultProxy(port)
      const backend = yield* Redis.make({ url: `redis://127.0.0.1:${proxy.port}` })
      yield* Effect.scoped(withLock("warm")).pipe(Effect.provideService(LockBackend, backend), Effect.ignore)
      yield* proxy.blackHole
      return backend
    }),
    contenders: 20,
    acquisitions: 300,
    positions: 60
  })
})

await testLaws.skipIf(!isInstalled("redis-server"))("Redis keeps the laws", environment, { concurrent: true })
