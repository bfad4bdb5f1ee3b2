/** A list's round trips and requests in flight, on Redis and on a Redlock master. */
import { assert, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Stream } from "effect"
import { TestClock } from "effect/testing"
import type { RedisClient } from "../../../src/backends/redis/connection/client.ts"
import * as Keys from "../../../src/backends/redis/keys.ts"
import { list } from "../../../src/backends/redis/list.ts"
import * as RedisNode from "../../../src/backends/redlock/redisNode.ts"
import type { BackendReason } from "../../../src/LockError.ts"
import { fakeClient } from "./fakeClient.ts"

const names = Keys.make("", "")

/** How a backend stores its locks, and how it lists them. */
interface Backend {
  readonly recordOf: (key: string) => string
  /** What one held lock adds to the reply of the script that reads it. */
  readonly inspection: ReadonlyArray<unknown>
  readonly list: (client: RedisClient) => Effect.Effect<ReadonlyArray<{ readonly key: string }>, BackendReason>
}

const redis: Backend = {
  recordOf: (key) => names.keysOf(key).record,
  inspection: ["1|owner|1|1|h|{}", 1000],
  list: (client) => Clock.clockWith((clock) => Stream.runCollect(list({ client, names, clock }, "")))
}

const redlock: Backend = {
  recordOf: (key) => `effect-lock:redlock::l:{${key}}`,
  inspection: [[1000, "1|owner|1|1|1.1|h|{}"]],
  list: (client) => RedisNode.make(client, "").list("", 1000)
}

interface Servers {
  readonly kind: RedisClient["kind"]
  readonly masters: number
  readonly pages: number
  readonly keysPerPage: number
}

/** Lists all keys of servers whose every reply takes one millisecond on the test clock. */
const listed = Effect.fnUntraced(function*(backend: Backend, { keysPerPage, kind, masters, pages }: Servers) {
  let inFlight = 0
  let peak = 0
  const reply = (answer: unknown) =>
    Effect.suspend(() => {
      peak = Math.max(peak, ++inFlight)
      return Effect.sleep(1).pipe(Effect.tap(() => Effect.sync(() => inFlight--)), Effect.as(answer))
    })
  const nodes = Array.from({ length: masters }, (_, master) =>
    fakeClient({
      command: (_scan, [cursor]) => {
        const found = Array.from({ length: keysPerPage }, (_, key) => backend.recordOf(`${master}-${cursor}-${key}`))
        return reply([String((Number(cursor) + 1) % pages), found])
      }
    }))
  const client = fakeClient({
    ...nodes[0],
    kind,
    masters: () => nodes,
    run: (_, keys) => reply(keys.flatMap(() => backend.inspection))
  })
  const listing = yield* Effect.forkChild(backend.list(client))
  let roundTrips = 0
  for (; listing.pollUnsafe() === undefined; roundTrips++) {
    yield* untilBlocked
    yield* TestClock.adjust(1)
    yield* untilBlocked
  }
  const keys = (yield* Fiber.join(listing)).map(({ key }) => key)
  assert.deepStrictEqual([keys.length, new Set(keys).size], Array(2).fill(masters * pages * keysPerPage))
  return { roundTrips, peak }
})

/** The stream passes a page through several fibers, which must all run before the clock moves. */
const untilBlocked = Effect.repeat(Effect.yieldNow, { times: 50 })

it.effect("a list reads each page while it scans the next", () =>
  Effect.gen(function*() {
    const { roundTrips } = yield* listed(redis, { kind: "standalone", masters: 1, pages: 10, keysPerPage: 5 })
    assert.strictEqual(roundTrips, 11)
  }))

it.effect("a list scans a Cluster's masters together, and reads a page's keys together", () =>
  Effect.gen(function*() {
    const { roundTrips } = yield* listed(redis, { kind: "cluster", masters: 4, pages: 1, keysPerPage: 100 })
    assert.strictEqual(roundTrips, 3)
  }))

it.effect("a list of a large Cluster has a bounded number of requests in flight", () =>
  Effect.gen(function*() {
    const { peak } = yield* listed(redis, { kind: "cluster", masters: 20, pages: 1, keysPerPage: 300 })
    assert.isAtLeast(peak, 256)
    assert.isAtMost(peak, 264)
  }))

it.effect("a Redlock master's list reads each page in one request, while it scans the next", () =>
  Effect.gen(function*() {
    const counts = yield* listed(redlock, { kind: "standalone", masters: 1, pages: 4, keysPerPage: 100 })
    assert.deepStrictEqual(counts, { roundTrips: 5, peak: 2 })
  }))
