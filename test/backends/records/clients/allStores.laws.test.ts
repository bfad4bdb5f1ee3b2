/** The laws on S3, DynamoDB, Azure Blob, MongoDB and NATS, one server at a time. */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Logger, Stream } from "effect"
import { BackendLaws } from "effect-lock/testing"
import { backendAt } from "../../../support/backends/storeLocks.ts"
import { describeStore } from "../../../support/servers/describeStore.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { conformanceStores } from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"

// The laws that depend on a store's own requests. test/backends/records checks all laws on the engine that they share.
const sampled = [
  // Only a race or a stale write shows whether a write is conditional.
  /^concurrency\/race-|^renewal\/(replay|taken|stale-handle)$|^release\/(never-frees-anothers|late)$/,
  /^(exclusion|inspect|namespace)\/|list-prefix|break\/now|release-wakes/,
  /^expiry\/(not-before-ttl|after-ttl)$|^fencing\/over-releases$/,
  /^parts\/(sum|inspect-all|keeps-room|wakes|batch)$/
]
const laws = sized({
  whole: BackendLaws.all,
  sample: BackendLaws.all.filter(({ id }) => sampled.some((pattern) => pattern.test(id)))
})

for (const store of conformanceStores) {
  describeStore(store, () => {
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
          // NATS reads before it writes, so a missing condition shows only in some races.
          races: 20,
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
