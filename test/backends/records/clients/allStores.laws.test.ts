/**
 * The laws on S3, DynamoDB, Azure Blob, MongoDB and NATS, one server at a time. `test:full` installs every server and
 * checks every law; `npm test` checks a sample on the servers that the machine has.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Logger, Stream } from "effect"
import { BackendLaws } from "effect-lock/testing"
import { backendAt } from "../../../support/backends/storeLocks.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { nats, presentStores, seaweedfs } from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"

const isWhole = sized({ whole: true, sample: false })
const sample = /^(exclusion|inspect|namespace)\/|renewal\/replay|list-prefix|break\/now|release-wakes/
const laws = BackendLaws.all.filter(({ id }) => isWhole || sample.test(id))

// SeaweedFS takes long to start, and MinIO tests the same layer.
for (const store of presentStores.filter((store) => isWhole || store !== seaweedfs)) {
  describe(`${store.backend} on ${store.name}`, () => {
    const server = oncePerFile(store.start)
    const backend = (namespace: string) => Effect.flatMap(server, ({ port }) => backendAt(store.url(port), namespace))

    it.live(`${store.backend} keeps the laws on ${store.name}`, () =>
      Effect.gen(function*() {
        const environment = BackendLaws.LawEnvironment.make({
          first: yield* backend("laws"),
          second: yield* backend("laws"),
          withNamespace: backend,
          ttl: Duration.seconds(3),
          expirySlack: Duration.millis(store.lateBy + 1000),
          budget: Duration.minutes(1),
          contenders: 12,
          acquisitions: 60,
          positions: 40
        })
        const findings = yield* Stream.runCollect(BackendLaws.verify(laws, { concurrency: 8 })).pipe(
          Effect.provideService(BackendLaws.LawEnvironment, environment)
        )
        const kept = findings.filter(({ _tag }) => _tag === "Kept").length
        assert.deepStrictEqual(findings.flatMap((found) => found._tag === "Broken" ? found.violation.message : []), [])
        assert.isAbove(kept, 0.8 * laws.length, "laws that apply")
      }).pipe(Effect.provide(Logger.layer([]))))
  })
}

// The full run checks all laws above. NATS starts fast and wakes its waiters.
const partLaws = BackendLaws.all.filter(({ id }) => /^parts\/(sum|inspect-all|keeps-room|wakes|batch)$/.test(id))

if (!isWhole) {
  describe.skipIf(!presentStores.includes(nats))("parts on nats", () => {
    it.live("NATS keeps a sample of the laws of parts", () =>
      Effect.gen(function*() {
        const url = nats.url((yield* nats.start).port)
        const [first, second] = [yield* backendAt(url), yield* backendAt(url)]
        const environment = BackendLaws.LawEnvironment.make({
          first,
          second,
          budget: Duration.minutes(1),
          contenders: 8
        })
        const findings = yield* Stream.runCollect(BackendLaws.verify(partLaws, { concurrency: partLaws.length })).pipe(
          Effect.provideService(BackendLaws.LawEnvironment, environment)
        )
        assert.deepStrictEqual(findings.flatMap((found) => found._tag === "Broken" ? found.violation.message : []), [])
        assert.isTrue(findings.some(({ _tag }) => _tag === "Kept"))
      }))
  })
}
