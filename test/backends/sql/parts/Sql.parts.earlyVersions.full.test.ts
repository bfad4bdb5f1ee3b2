/** Readers in a lock table beside a released version that has no parts. */
import * as NodeServices from "@effect/platform-node/NodeServices"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { reader } from "../../../../src/internal/contract/parts.ts"
import { tokenOf } from "../../../support/backends/operations.ts"
import { databaseOf } from "../../../support/released/stores.ts"
import { isEarly, released, startVersion } from "../../../support/released/versions.ts"
import { urls } from "../../../support/servers/urls.ts"
import { partsOn } from "./parts.ts"

const schemes = ["sqlite", "postgres", "mysql"]
const versions = released("tables.json")

for (const [oldVersion, folder] of versions.filter(([oldVersion]) => isEarly(oldVersion))) {
  describe(`parts beside ${oldVersion}`, () => {
    for (const location of urls.filter(({ scheme }) => schemes.includes(scheme))) {
      it.live.skipIf(!location.isInstalled)(
        `on ${location.scheme}, the old version sees a shared lock as held and can't break it, and its grant ends the parts`,
        () =>
          Effect.gen(function*() {
            const at = { url: yield* location.url, key: "k" }
            const old = yield* Effect.provide(startVersion(folder), NodeServices.layer)
            const root = yield* databaseOf(at.url)!
            const locks = yield* partsOn(root)
            const tries = old.send("verb", { ...at, verb: "tryAcquire", ownerId: "old", ttl: 600_000 })
            const part = yield* locks.take("part", reader)
            const { holders, said } = yield* tries
            assert.deepStrictEqual([said, holders?.[0]?.ownerId], ["Held", "%shared"])
            for (const now of [false, true]) yield* old.send("break", { ...at, ownerId: "%shared", now })
            assert.isTrue(yield* locks.tryRenew(part))
            assert.strictEqual((yield* tries).said, "Held")
            // As if the clock had been ahead for a moment.
            yield* root`UPDATE effect_lock SET expires_at = acquired_at`
            const { token } = yield* tries
            assert.isTrue(BigInt(token!) > tokenOf(part))
            assert.isFalse(yield* locks.gets("beside it", reader))
            yield* old.send("verb", { ...at, verb: "release", ownerId: "old" })
            assert.isTrue(tokenOf(yield* locks.take("next", reader)) >= BigInt(token!) + 64n)
            assert.isFalse(yield* locks.tryRenew(part))
          })
      )
    }
  })
}
