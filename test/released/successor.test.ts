/**
 * On the stores, a waiter of this version writes its name into the holder's record. That must not disturb a holder of
 * this or a released version.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isTried, recordStores } from "../support/released/recordStores.ts"
import { latest, present, startVersion, type Version } from "../support/released/versions.ts"
import type { Commands } from "../support/released/workerProtocol.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { sized } from "../support/size.ts"
import { maxTries } from "./partRecords.ts"

const start = (folder: string) => oncePerFile(Effect.provide(startVersion(folder), NodeServices.layer))
const long = 600_000

const waiter = start(present)
const holders = sized({ whole: [latest, ["this version", present] as const], sample: [latest] })
  .map(([name, folder]) => ({ name, version: start(folder) }))
const tried = recordStores.filter(({ server }) => isTried(server))
const stores = sized({ whole: tried, sample: tried.filter(({ scheme }) => scheme === "nats") })

for (const { isInstalled, scheme, store: opened } of stores) {
  const store = oncePerFile(opened)

  for (const { name, version } of holders) {
    /** The holder has taken the lock twice, and the waiter has named itself as its successor. */
    const passed = Effect.fnUntraced(function*(scenario: string, ttl: number) {
      const [{ read, url }, key] = [yield* store, `${scenario} of ${name}`]
      const on =
        ({ send }: Version) => (verb: Commands["verb"]["verb"], ownerId: string, more?: Partial<Commands["verb"]>) =>
          send("verb", { url, key, verb, ownerId: `${key}: ${ownerId}`, ttl: long, ...more })
      const [byHolder, byWaiter] = [on(yield* version), on(yield* waiter)]
      const wait = byWaiter("tryAcquire", "waiter", { willWait: true })
      const first = yield* byHolder("tryAcquire", "first")
      yield* Effect.andThen(wait, Effect.sleep(1100))
      yield* byHolder("release", "first", { handle: first.handle! })
      const takenAt = performance.now()
      const { handle, token } = yield* byHolder("tryAcquire", "holder", { ttl })
      const { said } = yield* wait
      const isNamed = Effect.map(read, (stored) => JSON.stringify(stored).includes(`${key}: waiter`))
      return { byHolder, byWaiter, wait, handle: handle!, token: BigInt(token!), takenAt, said, isNamed }
    })

    describe.skipIf(!isInstalled)(`on ${scheme}, a holder of ${name} with a successor`, () => {
      it.live("the holder renews and releases its lease, and then the successor gets the lock", () =>
        Effect.gen(function*() {
          const { byHolder, handle, isNamed, said, token, wait } = yield* passed("renewal", long)
          assert.deepStrictEqual([said, yield* isNamed], ["Held", true])
          const renewed = yield* byHolder("renew", "holder", { handle })
          assert.deepStrictEqual([renewed.said, (yield* wait).said, yield* isNamed], ["Renewed", "Held", true])
          assert.strictEqual((yield* byHolder("release", "holder", { handle: renewed.handle! })).said, "Released")
          assert.isTrue(BigInt((yield* wait).token!) > token)
        }))

      it.live("the holder keeps its lease when the successor gives up", () =>
        Effect.gen(function*() {
          const { byHolder, byWaiter, handle } = yield* passed("withdrawal", long)
          yield* byWaiter("release", "waiter")
          assert.strictEqual((yield* byHolder("tryAcquire", "other")).said, "Held")
          assert.strictEqual((yield* byHolder("release", "holder", { handle })).said, "Released")
          assert.strictEqual((yield* byWaiter("tryAcquire", "next", { willWait: true })).said, "Acquired")
        }))

      it.live("a dead holder is replaced, but not before its ttl has passed", () =>
        Effect.gen(function*() {
          const { byHolder, said, takenAt, wait } = yield* passed("death", 3000)
          // After a long stall, the waiter has already taken over.
          let isReplaced = said === "Acquired"
          for (let triesRemaining = maxTries; !isReplaced && triesRemaining > 0; triesRemaining--) {
            const replies = [yield* Effect.delay(byHolder("tryAcquire", `other ${triesRemaining}`), 200), yield* wait]
            isReplaced = replies.some(({ said }) => said === "Acquired")
          }
          assert.isTrue(isReplaced)
          assert.isAtLeast(performance.now() - takenAt, 3000)
        }))
    })
  }
}
