/**
 * One retry for a request that may have gone into a dead connection.
 *
 * Servers close idle connections, load balancers and networks forget them, and a paused process finds out late. A
 * request is then lost although the server is up. A waiter would ask again anyway, but other callers would not.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import { monotonicOf } from "../../Lease.ts"
import type { BackendReason } from "../../LockError.ts"
import { isConnectionError } from "./errorOutcome.ts"

/**
 * Asks within `first`. If the connection failed, asks once more within the rest of `budget`. `onUnknown` is called
 * before the retry if the first request may still take effect.
 */
export const retryOnDeadConnection = <A>(
  budget: Duration.Duration,
  first: Duration.Duration,
  ask: (budget: Duration.Duration) => Effect.Effect<A, BackendReason>,
  onUnknown: () => void = () => {}
): Effect.Effect<A, BackendReason> =>
  Effect.clockWith((clock) => {
    const end = monotonicOf(clock) + Duration.toMillis(budget)
    return Effect.catch(ask(first), (reason) => {
      const left = end - monotonicOf(clock)
      if (!isConnectionError(reason) || left < 1) return Effect.fail(reason)
      const retry = Effect.suspend(() => ask(Duration.millis(left)))
      if (reason.outcome === "none") return retry
      onUnknown()
      // If the retry did nothing, the first failure decides the outcome.
      return Effect.mapError(retry, (later) => later.outcome === "none" ? reason : later)
    })
  })
