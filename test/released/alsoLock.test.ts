/** A released version runs beside this one with the option `alsoLock`, as in a deployment or a rollback. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber } from "effect"
import { holderOf } from "../support/backends/operations.ts"
import { isInstalled, recordWakeUps, start } from "../support/backends/redisLocks.ts"
import { testbeds } from "../support/released/stores.ts"
import { latest, present, startVersion } from "../support/released/versions.ts"
import { withAlsoLock } from "../support/released/workerProtocol.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { until } from "../support/until.ts"
import { captureAlsoLocked, complaintsAboutAlsoLocked } from "./foreignKeyRecords.ts"

const [oldVersion, folder] = latest

const version = oncePerFile(Effect.provide(startVersion(present), NodeServices.layer))

describe.skipIf(!isInstalled("redis-server"))(
  `Redis with alsoLock, beside ${oldVersion}`,
  { concurrent: true },
  () => {
    const released = oncePerFile(Effect.provide(startVersion(folder), NodeServices.layer))

    for (const hasOption of [false, true]) {
      it.live(`the two versions exclude and wake each other if ${hasOption ? "both set" : "one sets"} the option`, () =>
        Effect.gen(function*() {
          const { open, server: { port, url }, visitor: { call } } = yield* start()
          const [ours, old] = [yield* open({ alsoLock: "mutex:*" }), yield* released]
          const woken = yield* recordWakeUps(port)
          const at = { url: hasOption ? withAlsoLock(url) : url, key: "k" }
          const { handle } = yield* ours.acquire("first")
          const taken = yield* Effect.forkScoped(old.send("take", { ...at, ttl: 240_000, wait: 120_000 }))
          yield* until("it waits", call("ZCARD", "lock::{k}:q"), (length) => length === 1)
          yield* ours.release("first", handle)
          const { ownerId } = yield* Fiber.join(taken)
          assert.strictEqual(yield* call("GET", "mutex:k"), hasOption ? "lock::{k}" : null)
          assert.strictEqual(holderOf(yield* ours.queue("last")), ownerId)
          yield* old.send("give", at)
          assert.deepStrictEqual(yield* woken, [ownerId, "last"])
          yield* ours.acquire("last", { willWait: true })
          assert.strictEqual(yield* call("GET", "mutex:k"), "lock::{k}")
        }))
    }

    it.live("the released version reads a lock that this one has taken with the option", () =>
      Effect.gen(function*() {
        const store = yield* testbeds.find(({ scheme }) => scheme === "redis")!.store
        const lease = yield* captureAlsoLocked(yield* version, store, 240_000)
        assert.deepStrictEqual(yield* complaintsAboutAlsoLocked(yield* released, store, lease), [])
      }))
  }
)
