/**
 * On Postgres, a statement that frees a lock wakes the next waiter with a NOTIFY in the same transaction.
 *
 * All databases of a server share one notification queue, which keeps messages for the slowest listener. A listening
 * session that stays in a transaction fills it for everybody, and then every transaction with a NOTIFY fails at commit.
 * The statement is then sent again without the NOTIFY, and waiters find the free lock by polling.
 */
import * as Effect from "effect/Effect"
import { logWarning } from "../../../internal/common/telemetry/log.ts"
import { type Failure, isQueueFull } from "../errors.ts"
import { oncePerMinute, type Row, type Send } from "../pool/client.ts"

/** The explanation that warnings give when PostgreSQL refuses a NOTIFY. */
export const fullQueue =
  "PostgreSQL's notification queue is full, because a listening session keeps a transaction open. "
  + "Terminate that session"

/**
 * Wraps `send` to append a boolean parameter that turns on the statement's NOTIFY. If PostgreSQL's notification queue
 * is full, sends the statement again with the NOTIFY turned off.
 */
export const makeNotifyingSend = (
  send: Send
): (key: string, text: string, params: ReadonlyArray<unknown>) => Effect.Effect<ReadonlyArray<Row>, Failure> => {
  const throttled = oncePerMinute()
  const warn = (key: string) =>
    throttled(Effect.annotateLogs(
      logWarning(
        `waiters for lock ${JSON.stringify(key)} get no wake-up and fall back to polling: ${fullQueue}`
      ),
      { "effect_lock.backend": "postgres", "effect_lock.key": key }
    ))
  return (key, text, params) =>
    Effect.catchIf(
      send(text, [...params, true]),
      isQueueFull,
      () => Effect.andThen(warn(key), send(text, [...params, false]))
    )
}
