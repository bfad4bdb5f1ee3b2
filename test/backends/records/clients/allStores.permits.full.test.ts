/** Permits on the server of each store, one server at a time. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import { maxHolders } from "../../../../src/backends/records/parts.ts"
import { backendAt, patient } from "../../../support/backends/storeLocks.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { chosenStores, presentStores } from "../../../support/servers/stores.ts"

for (const store of chosenStores) {
  describe.skipIf(!presentStores.includes(store))(`parts on ${store.name}`, () => {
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
        }).pipe(Effect.provideServiceEffect(LockBackend, backend))
    )

    it.live("eight clients never hold more permits than the limit", () =>
      Effect.gen(function*() {
        let [inside, peak] = [0, 0]
        const work = Effect.acquireUseRelease(
          Effect.sync(() => peak = Math.max(peak, ++inside)),
          () => Effect.sleep(300),
          () => Effect.sync(() => inside--)
        )
        const calls = Effect.replicateEffect(Permits.make("three", 3, patient).withPermit(work), 4, { concurrency: 2 })
        yield* Effect.replicateEffect(Effect.provideServiceEffect(calls, LockBackend, backend), 8, { concurrency: 8 })
        assert.isAtMost(peak, 3)
        assert.isEmpty(yield* Effect.provideServiceEffect(Lock.inspect("three"), LockBackend, backend))
      }))
  })
}
