/** A waiter of the latest release hears this version announce a cooldown. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { testbeds } from "../support/released/stores.ts"
import { latest, present, startVersion } from "../support/released/versions.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"

const [oldVersion, folder] = latest

const start = (folder: string) => oncePerFile(Effect.provide(startVersion(folder), NodeServices.layer))
const version = start(present)
const queueing = testbeds.filter(({ scheme }) => scheme === "redis" || scheme === "postgres")

describe(`a cooldown beside ${oldVersion}`, () => {
  const released = start(folder)

  for (const { isInstalled, scheme, store } of queueing) {
    it.live.skipIf(!isInstalled)(
      `on ${scheme}, it wakes the older waiter`,
      () =>
        Effect.gen(function*() {
          const [{ url }, ours, old] = [yield* store, yield* version, yield* released]
          const attempt = { url, verb: "tryAcquire", ttl: 240_000 } as const
          const releaseBesideWaiter = Effect.fnUntraced(function*(key: string, cooldown: { closedFor?: number }) {
            const { handle = "" } = yield* ours.send("verb", { ...attempt, key, ownerId: "holder" })
            yield* old.send("verb", { ...attempt, key, ownerId: key, willWait: true })
            assert.lengthOf((yield* ours.send("status", { url, key })).waiters, 1)
            yield* ours.send("verb", { url, key, verb: "release", ownerId: "holder", handle, ...cooldown })
          })
          const isWoken = (key: string, millis: number) =>
            old.send("awaitTurn", { url, key, ownerId: key, part: undefined, millis })

          yield* releaseBesideWaiter("rests", { closedFor: 240_000 })
          // Messages arrive in order, so the announcement has arrived once a later release has woken its waiter.
          yield* releaseBesideWaiter("free", {})
          assert.isTrue(yield* isWoken("free", 120_000))
          assert.isTrue(yield* isWoken("rests", 50))

          yield* ours.send("break", { url, key: "rests", ownerId: "closed:holder", now: true })
          const { said } = yield* old.send("verb", { ...attempt, key: "rests", ownerId: "rests", willWait: true })
          assert.strictEqual(said, "Acquired")
        })
    )
  }
})
