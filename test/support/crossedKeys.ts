/** Makes two calls for several keys collide in the worst way. */
import { Effect } from "effect"
import { Lock, LockBackend, type LockOptions } from "effect-lock"

/**
 * Runs a call on each of two services at once, and returns which have won. They share the keys `x` and `y`. The first
 * reaches `x` sooner and the second `y`, so if both ask for them together, each gets a key that the other needs.
 */
export const collide = (
  services: ReadonlyArray<LockBackend["Service"]>,
  roundTrip: number,
  options: LockOptions
) =>
  Effect.forEach(services, (real, nth) =>
    Effect.gen(function*() {
      const far = <A, E>(key: string, serve: () => Effect.Effect<A, E>) => {
        const there = roundTrip * (key === ["y", "x"][nth] ? 0.75 : 0.25)
        return Effect.tap(Effect.delay(Effect.suspend(serve), there), Effect.sleep(roundTrip - there))
      }
      const service = yield* LockBackend.make({
        ...real,
        tryAcquire: (request) => far(request.key, () => real.tryAcquire(request)),
        release: (request) => far(request.key, () => real.release(request))
      })
      const call = Lock.guardAll(Effect.sleep("25 seconds"), [`own ${nth}`, "x", "y"], options)
      return yield* Effect.isSuccess(Effect.provideService(call, LockBackend, service))
    }), { concurrency: "unbounded" })
