/**
 * The laws of the port, on a real etcd.
 */
import { NodeHttpClient } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Layer } from "effect"
import { LockBackendError, TimedOut } from "effect-lock"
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
  /** Checks the law. After the restore, the first `lostReleases` releases time out without reaching the server. */
  const checkRewind = Effect.fnUntraced(function*(lostReleases: number) {
    const server = yield* etcdServer()
    const make = Effect.map(backend({ endpoints: [server.url] }), (locks) => locks.backend)
    const real = yield* make
    let [isRestored, lost] = [false, 0]
    const timedOut = new LockBackendError({
      backend: "etcd",
      operation: "release",
      reason: new TimedOut({ detail: "no reply", after: Duration.seconds(5) })
    })
    const law = all.find(({ id }) => id === "fencing/over-a-rewind")!
    const environment = LawEnvironment.make({
      first: {
        ...real,
        release: (request) =>
          Effect.suspend(() => isRestored && lost++ < lostReleases ? Effect.fail(timedOut) : real.release(request))
      },
      second: yield* make,
      rewind: Effect.map(keepEtcd(server), Effect.tap(() => Effect.sync(() => isRestored = true)))
    })
    assert.isUndefined(law.inapplicable(environment))
    yield* Effect.provideService(law.check, LawEnvironment, environment)
  })

  it.live("etcd keeps the law fencing/over-a-rewind", () => checkRewind(0))

  it.live("the law passes if a release times out after the restore", () => checkRewind(1))

  it.live("the law fails if the restored server never answers a release", () =>
    Effect.map(
      Effect.flip(checkRewind(Infinity)),
      ({ message }) => assert.include(message, "expected an answer from the restored server")
    ))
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
