/** The latest release shares a Redis queue with this version. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber } from "effect"
import { reader } from "../../src/internal/common/contract/parts.ts"
import { refused } from "../support/backends/operations.ts"
import { isInstalled, operations, recordWakeUps, start } from "../support/backends/redisLocks.ts"
import { latest, startVersion } from "../support/released/versions.ts"
import { startNode } from "../support/servers/singleNodeCluster.ts"
import { until } from "../support/until.ts"

const [oldVersion, folder] = latest

const queue = "lock::{k}:q"
const reading = { part: reader, ttl: Duration.hours(1) }

describe.skipIf(!isInstalled("redis-server"))(
  "a Redis queue shared with a released version",
  { concurrent: true },
  () => {
    it.live(`${oldVersion} and this version wake each other on a Cluster of one node behind a plain URL`, () =>
      Effect.gen(function*() {
        const { open, server: { port, url }, visitor: { call } } = yield* startNode(0, 16_383)
        const [one, woken] = [yield* open(), yield* recordWakeUps(port)]
        const old = yield* Effect.provide(startVersion(folder), NodeServices.layer)
        const at = { url, key: "k" }
        yield* one.acquire("first")
        const taken = yield* Effect.forkScoped(old.send("take", { ...at, ttl: 60_000, wait: 120_000 }))
        yield* until("it waits", Effect.map(call("ZCARD", queue), (length) => length === 1))
        yield* one.release("first")
        const { ownerId } = yield* Fiber.join(taken)
        yield* one.queue("last")
        assert.strictEqual(yield* old.send("give", at), "Held")
        assert.deepStrictEqual(yield* woken, [ownerId, "last"])
      }))

    it.live(`a waiter of ${oldVersion} confirms its place, and removes a silent one of this version`, () =>
      Effect.gen(function*() {
        const { open, server: { url }, visitor: { call } } = yield* start()
        const one = operations((yield* open()).backend)
        const old = yield* Effect.provide(startVersion(folder), NodeServices.layer)
        const owners = Effect.map(
          call("ZRANGE", queue, 0, -1),
          (members) => (members as Array<string>).map((member) => member.split("|")[2])
        )
        const at = { url, key: "k" }
        yield* one.acquire("backup", reading)
        yield* one.queue("silent")
        const taken = yield* Effect.forkScoped(old.send("take", { ...at, ttl: 60_000, wait: 120_000 }))
        yield* until("the silent place lapses", Effect.map(owners, (all) => !all.includes("silent")))
        refused(yield* one.tryAcquire("reader", reading))
        const left = yield* owners

        yield* one.release("backup", undefined, reading)
        assert.deepStrictEqual(left, [(yield* Fiber.join(taken)).ownerId])
        assert.strictEqual(yield* old.send("give", at), "Held")
      }))
  }
)
