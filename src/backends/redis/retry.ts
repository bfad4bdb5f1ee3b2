/**
 * Retries once over a new connection.
 */
import * as Duration from "effect/Duration"
import type * as Effect from "effect/Effect"
import type { BackendReason } from "../../LockError.ts"
import { retryOnDeadConnection } from "../support/retryOnDeadConnection.ts"
import { maxSilence, type RedisClient } from "./client.ts"

/**
 * Runs `ask`, and retries once if an already open connection turns out dead. The first try lasts at least until the
 * client replaces a silent connection. If that would leave no time for a retry, it gets the whole budget.
 */
export const withRetry = <A>(
  client: Pick<RedisClient, "isReady">,
  budget: Duration.Duration,
  ask: (budget: Duration.Duration) => Effect.Effect<A, BackendReason>,
  onUnknown?: () => void
): Effect.Effect<A, BackendReason> => {
  if (!client.isReady()) return ask(budget)
  const millis = Duration.toMillis(budget)
  const first = Math.min(Math.max(Math.ceil(millis / 3), maxSilence), 2 * maxSilence)
  return retryOnDeadConnection(budget, 2 * first > millis ? budget : Duration.millis(first), ask, onUnknown)
}
