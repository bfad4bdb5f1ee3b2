/** Histories for stores whose answers pass a machine with another clock. */
import { assert } from "@effect/vitest"
import { Duration, Effect, Schedule } from "effect"
import type { Part } from "../../../../src/internal/common/contract/parts.ts"
import { operationsWith } from "../../../support/backends/operations.ts"
import { backendAt } from "../../../support/backends/storeLocks.ts"
import { until } from "../../../support/until.ts"

const budget = Duration.minutes(1)
const oneOfTwo = { permits: 1, limit: 2 }
// The offsets are beyond this ttl, and no test runs for so long: no verdict depends on speed.
export const long = Duration.minutes(10)
// The AWS SDK signs by the `Date` that it gets, and servers refuse signatures that are 15 minutes off.
export const offset = 1.4 * Duration.toMillis(long)

const operations = operationsWith({ ttl: long, budget })

let owners = 0

/** A new process that tries once. With `gives`, it releases what it got. */
export const attempt = (url: string, key: string, ttl: Duration.Duration, part?: Part, gives = true) =>
  Effect.scoped(Effect.gen(function*() {
    const [locks, ownerId] = [operations(yield* backendAt(url), { key, part, ttl }), `owner${owners++}`]
    const reply = yield* locks.tryAcquire(ownerId)
    if (reply._tag === "Acquired" && gives) yield* locks.release(ownerId, reply.handle)
    return reply._tag
  }))

/** Holders at one URL, and processes that come and go at another. `outage` happens in the middle. */
export const keepsHolders = (name: string, holders: string, others: string, outage: Effect.Effect<void>) =>
  Effect.gen(function*() {
    for (const part of [undefined, oneOfTwo]) {
      const key = `${name}/${part === undefined ? "lock" : "permits"}`
      const [locks, ownerId] = [operations(yield* backendAt(holders), { key, part }), `owner${owners++}`]
      const { handle } = yield* locks.acquire(ownerId)
      for (let round = 0; round < 4; round++) {
        if (round === 2 && part !== undefined) yield* outage
        if (part !== undefined) assert.strictEqual(yield* again(attempt(others, key, long, part)), "Acquired")
        assert.strictEqual(yield* again(attempt(others, key, long)), "Held", `${key}, round ${round}`)
      }
      assert.lengthOf(yield* operations(yield* backendAt(others)).inspect({ key }), 1)
      assert.strictEqual(yield* again(locks.renewalOutcome(ownerId, handle)), "Renewed")
    }
  })

/** A holder of a permit dies. Processes that try once keep writing its record, until one gets the whole lock. */
export const takesOverExpired = (key: string, holders: string, others: string) =>
  Effect.gen(function*() {
    const ttl = Duration.seconds(2)
    assert.strictEqual(yield* attempt(holders, key, ttl, oneOfTwo, false), "Acquired")
    const round = Effect.andThen(attempt(others, key, long, oneOfTwo), attempt(others, key, long))
    yield* until("a process gets the whole lock", round, (answer) => answer === "Acquired", { pause: "200 millis" })
  })

const again = <A, E extends { readonly isRetryable: boolean }, R>(self: Effect.Effect<A, E, R>) =>
  Effect.retry(self, { while: (error) => error.isRetryable, schedule: Schedule.spaced(200) })
