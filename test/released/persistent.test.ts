/** A released version runs beside this one's persistent locks, as in a deployment or a rollback. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber } from "effect"
import { testbeds } from "../support/released/stores.ts"
import { latest, present, startVersion } from "../support/released/versions.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { capturePersistent, complaintsAboutPersistent, persistent as key } from "./persistentRecords.ts"

const [oldVersion, folder] = latest

const version = oncePerFile(Effect.provide(startVersion(present), NodeServices.layer))

for (const { isInstalled, scheme, store } of testbeds.filter(({ scheme }) => ["redis", "postgres"].includes(scheme))) {
  describe.skipIf(!isInstalled)(scheme, () => {
    const server = oncePerFile(store)

    it.live(`a persistent lock and a lock of ${oldVersion} exclude each other`, () =>
      Effect.gen(function*() {
        const [ours, old, { url }] = [yield* version, yield* startVersion(folder), yield* server]
        const holder = yield* capturePersistent(ours, url)
        const { said } = yield* old.send("verb", { url, key, verb: "tryAcquire", ownerId: "old" })
        assert.strictEqual(said, "Held")
        const waiter = yield* Effect.forkScoped(old.send("take", { url, key, ttl: 240_000, wait: 240_000 }))
        assert.deepStrictEqual(yield* complaintsAboutPersistent(ours, url, holder), [])
        assert.isTrue(BigInt((yield* Fiber.join(waiter)).token!) > BigInt(holder.token))
        const refusal = yield* ours.send("persistent", { url, key, owner: "run-1", operation: "acquire" })
        assert.strictEqual(refusal, "LockContended")
        yield* old.send("give", { url, key })
      }).pipe(Effect.provide(NodeServices.layer)))
  })
}
