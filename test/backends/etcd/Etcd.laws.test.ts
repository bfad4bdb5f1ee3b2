/**
 * The laws of the port, on a real etcd.
 */
import { NodeHttpClient } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Layer } from "effect"
import * as Etcd from "effect-lock/layers/Etcd"
import { all, LawEnvironment } from "../../../src/testing/BackendLaws.ts"
import { backend } from "../../support/backends/etcdLocks.ts"
import { etcdServer, keepEtcd } from "../../support/servers/EtcdServer.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { testLaws } from "../../support/testLaws.ts"

const installed = isInstalled("etcd")

// This law restarts its server, so it can't share one with the others.
describe.skipIf(!installed)("etcd that is restored from an older state", { concurrent: true }, () => {
  it.live("etcd keeps the law fencing/over-a-rewind", () =>
    Effect.gen(function*() {
      const server = yield* etcdServer()
      const make = Effect.map(backend({ endpoints: [server.url] }), (locks) => locks.backend)
      const law = all.find(({ id }) => id === "fencing/over-a-rewind")
      const environment = LawEnvironment.make({
        first: yield* make,
        second: yield* make,
        rewind: keepEtcd(server)
      })
      assert.isUndefined(law!.inapplicable(environment))
      yield* Effect.provideService(law!.check, LawEnvironment, environment)
    }))
})

const sharedServer = oncePerFile(etcdServer())

const environment = Effect.gen(function*() {
  const { url } = yield* sharedServer
  const services = yield* Layer.build(NodeHttpClient.layerUndici)
  const make = (namespace = "") => Effect.provideContext(Etcd.make({ endpoints: [url], namespace }), services)
  return LawEnvironment.make({
    first: yield* make(),
    second: yield* make(),
    withNamespace: make,
    // etcd rounds up to whole seconds, so the lease lasts six.
    ttl: Duration.millis(5001),
    expirySlack: Duration.seconds(3),
    contenders: 12,
    acquisitions: 60,
    positions: 60
  })
})

await testLaws.skipIf(!installed)("etcd", environment, { concurrent: true })
