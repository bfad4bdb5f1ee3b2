import { Effect } from "effect"
import * as Redis from "effect-lock/layers/Redis"
import { BackendLaws } from "effect-lock/testing"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { testLaws } from "../../../support/testLaws.ts"

const title = "Redis with alsoLock keeps the laws"

const sharedServer = oncePerFile(redisServer())

const environment = Effect.gen(function*() {
  const { url } = yield* sharedServer
  return BackendLaws.LawEnvironment.make({
    first: yield* Redis.make({ url, alsoLock: "mutex:*" }),
    second: yield* Redis.make({ url, alsoLock: "mutex:*" }),
    // Namespaces with the same pattern would share their foreign keys, so each gets its own pattern.
    withNamespace: (namespace) =>
      Redis.make({ url, namespace, alsoLock: `${Buffer.from(namespace).toString("hex")}:*` }),
    contenders: 12,
    acquisitions: 100,
    positions: 60
  })
})

await testLaws.skipIf(!isInstalled("redis-server"))(title, environment, { concurrent: true })
