/** A backend that grants a lock twice and drops another caller's connection, as in a bad failover, and then recovers. */
import { Effect } from "effect"
import type { Implementation } from "../../src/LockBackend.ts"
import { LockBackendError, Unreachable } from "../../src/LockError.ts"

interface Counters {
  readonly count: (name: string) => number
}

const reason = new Unreachable({ detail: "the connection was reset" })
const reset = Effect.fail(new LockBackendError({ backend: "wrong", operation: "acquire", reason }))

/** Numbers the attempts for the first key from 1. A later run of a law has another key, whose attempts get 0. */
const numberOf = (shared: Counters, key: string): number => {
  const attempt = shared.count("attempts")
  return shared.count(key) === attempt ? attempt : 0
}

/** The backend grants the attempts in `granted` without taking the lock. */
const failover = (granted: ReadonlyArray<number>, dropped: number, caughtBy: ReadonlyArray<string>) => ({
  name: `attempts ${granted.join(", ")} ignore the lock, and attempt ${dropped} loses its connection`,
  caughtBy,
  mutate: (inner: Implementation, shared: Counters): Partial<Implementation> => ({
    tryAcquire: (request) =>
      Effect.suspend(() => {
        const attempt = numberOf(shared, request.key)
        if (attempt === dropped) return reset
        return inner.tryAcquire(granted.includes(attempt) ? { ...request, key: request.ownerId } : request)
      })
  })
})

export const failoverMutants = [
  failover([2, 3], 8, ["exclusion/one-of-many", "expiry/one-takes-over", "concurrency/counter", "parts/sum"]),
  failover([3, 4], 2, [
    "exclusion/one-of-many",
    "concurrency/renewal-or-takeover",
    "concurrency/race-for-a-new-key",
    "concurrency/race-for-a-used-key"
  ]),
  {
    name: "two callers get the lock, and the next one's acquisition fails",
    caughtBy: ["lease/counter"],
    mutate: (inner: Implementation, shared: Counters): Partial<Implementation> => ({
      ...failover([2], 3, []).mutate(inner, shared),
      defaults: { outageBudget: 0, handOver: 0 }
    })
  },
  {
    name: "one copy of an attempt loses its connection, and another is refused",
    caughtBy: ["concurrency/duplicates"],
    mutate: (inner: Implementation, shared: Counters): Partial<Implementation> => ({
      tryAcquire: (request) =>
        Effect.suspend(() => {
          const attempt = numberOf(shared, request.key)
          return attempt === 1 ? reset : inner.tryAcquire(attempt === 3 ? { ...request, ownerId: "another" } : request)
        })
    })
  }
]
