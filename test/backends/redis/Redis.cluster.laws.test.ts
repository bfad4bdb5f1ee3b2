import { Effect, type Scope } from "effect"
import * as Redis from "effect-lock/layers/Redis"
import { BackendLaws } from "effect-lock/testing"
import { isInstalled } from "../../support/backends/redisLocks.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { redisCluster } from "../../support/servers/RedisCluster.ts"
import { clientOf, startNode } from "../../support/servers/singleNodeCluster.ts"
import { sized } from "../../support/size.ts"
import { testLaws } from "../../support/testLaws.ts"

const started = sized<Effect.Effect<ReadonlyArray<{ readonly port: number }>, never, Scope.Scope>>({
  whole: Effect.map(redisCluster, ({ nodes }) => nodes),
  sample: Effect.map(startNode(0, 16_383), ({ server }) => [server])
})
const nodes = oncePerFile(started)
// Some laws give a request less time than a busy machine needs to connect.
const connected = Effect.tap(
  Effect.flatMap(nodes, (all) => clientOf(all)),
  (client) =>
    Effect.promise(() => client.ping().then(() => Promise.all(client.nodes("master").map((node) => node.ping()))))
)
const make = (namespace: string) => Effect.flatMap(connected, (client) => Redis.make({ client, namespace }))

await testLaws.skipIf(!isInstalled("redis-server"))(
  "Redis on a cluster keeps the laws",
  Effect.gen(function*() {
    return BackendLaws.LawEnvironment.make({
      first: yield* make("laws"),
      second: yield* make("laws"),
      withNamespace: make,
      contenders: 8,
      acquisitions: 60,
      positions: 20
    })
  }),
  { concurrent: true }
)
