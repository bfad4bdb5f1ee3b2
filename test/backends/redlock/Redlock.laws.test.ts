import { Duration, Effect } from "effect"
import * as Redlock from "effect-lock/layers/Redlock"
import { LawEnvironment } from "../../../src/testing/BackendLaws.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { testLaws } from "../../support/testLaws.ts"

const servers = oncePerFile(
  Effect.forEach(Array.from({ length: 5 }), () => redisServer(), { concurrency: "unbounded" })
)
const make = (namespace = "") =>
  Effect.flatMap(
    servers,
    (all) =>
      Redlock.make({ nodes: all.map(({ url }) => url), namespace, restartGuard: false, perNodeTimeout: "4 seconds" })
  )

await testLaws.skipIf(!isInstalled("redis-server"))(
  "Redlock on five masters",
  Effect.gen(function*() {
    const first = yield* make()
    const second = yield* make()
    // Connects first, because the laws have short leases.
    const budget = Duration.seconds(30)
    yield* Effect.forEach([first, second], (backend) => backend.inspect({ key: "k", budget }))
    return LawEnvironment.make({
      first,
      second,
      withNamespace: make,
      ttl: Duration.seconds(2),
      expirySlack: Duration.seconds(1),
      budget: Duration.seconds(15),
      contenders: 12,
      acquisitions: 100,
      positions: 60
    })
  }),
  { concurrent: true }
)
