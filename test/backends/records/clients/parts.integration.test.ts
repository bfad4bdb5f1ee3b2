/**
 * Parts on each store's server, one server at a time. `npm test` runs a sample on NATS, which starts fast and wakes callers.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Stream } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import { BackendLaws } from "effect-lock/testing"
import { maxHolders } from "../../../../src/backends/records/parts.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { nats, presentStores } from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"
import { backendAt, patient } from "./locks.ts"

const isWhole = sized({ whole: true, sample: false })

// `servers.integration.test.ts` asks all laws in the whole run.
const laws = BackendLaws.all.filter(({ id }) => /^parts\/(sum|inspect-all|keeps-room|wakes|batch)$/.test(id))

describe.skipIf(isWhole || !presentStores.includes(nats))("parts on nats", () => {
  it.live("keep a sample of the laws", () =>
    Effect.gen(function*() {
      const url = nats.url((yield* nats.start).port)
      const [first, second] = [yield* backendAt(url), yield* backendAt(url)]
      const environment = BackendLaws.LawEnvironment.make({ first, second, budget: Duration.minutes(1), contenders: 8 })
      const findings = yield* Stream.runCollect(BackendLaws.verify(laws, { concurrency: laws.length })).pipe(
        Effect.provideService(BackendLaws.LawEnvironment, environment)
      )
      assert.deepStrictEqual(findings.flatMap((found) => found._tag === "Broken" ? found.violation.message : []), [])
      assert.isTrue(findings.some(({ _tag }) => _tag === "Kept"))
    }))
})

for (const store of isWhole ? presentStores : []) {
  describe(`parts on ${store.name}`, () => {
    const backend = Effect.flatMap(oncePerFile(store.start), ({ port }) => backendAt(store.url(port)))

    it.live(
      "a record takes the maximum of holders and metadata, and is free after they release",
      () =>
        Effect.gen(function*() {
          const permits = Permits.make("full", 1000, { ...patient, metadata: { a: "a".repeat(4000) } })
          const one = permits.withPermitsIfAvailable(1)(Effect.void)
          yield* Effect.scoped(Effect.gen(function*() {
            yield* Effect.replicateEffect(permits.takeScoped(1), maxHolders, { concurrency: "unbounded" })
            assert.lengthOf(yield* Lock.inspect("full"), maxHolders)
            assert.strictEqual((yield* Effect.provideServiceEffect(one, LockBackend, backend))._tag, "None")
          }))
          assert.isEmpty(yield* Lock.inspect("full"))
        }).pipe(Effect.provideServiceEffect(LockBackend, backend)),
      900_000
    )

    it.live("eight clients never hold more permits than the limit", () =>
      Effect.gen(function*() {
        let [inside, most] = [0, 0]
        const work = Effect.acquireUseRelease(
          Effect.sync(() => most = Math.max(most, ++inside)),
          () => Effect.sleep(300),
          () => Effect.sync(() => inside--)
        )
        const calls = Effect.replicateEffect(Permits.make("three", 3, patient).withPermit(work), 4, { concurrency: 2 })
        yield* Effect.replicateEffect(Effect.provideServiceEffect(calls, LockBackend, backend), 8, { concurrency: 8 })
        assert.isAtMost(most, 3)
        assert.isEmpty(yield* Effect.provideServiceEffect(Lock.inspect("three"), LockBackend, backend))
      }), 900_000)
  })
}
