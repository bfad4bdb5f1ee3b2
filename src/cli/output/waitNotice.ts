/** Tells the user whom `run` or `acquire` is waiting for. */
import * as Effect from "effect/Effect"
import { isatty } from "node:tty"
import { format, type Holder } from "../../Holder.ts"
import * as Lock from "../../Lock.ts"
import type { LockBackend } from "../../LockBackend.ts"
import { partsSummary } from "./format.ts"

/** Logs who holds the lock. Polls until it finds a holder that is not the caller's own. */
export const logHolder: (
  key: string,
  isOwn?: (holder: Holder) => boolean
) => Effect.Effect<void, never, LockBackend> = Effect.fnUntraced(
  function*(key: string, isOwn: (holder: Holder) => boolean = () => false) {
    while (true) {
      const holders = yield* Lock.inspect(key)
      if (holders[0] !== undefined && !isOwn(holders[0])) {
        const heldBy = partsSummary(holders) ?? format(holders[0])
        return yield* Effect.logInfo(`waiting for lock ${JSON.stringify(key)}, which is held by ${heldBy}`)
      }
      yield* Effect.sleep("500 millis")
    }
  },
  (effect) => Effect.ignore(effect)
)

/** Runs `notice` after 2 seconds if standard error is a terminal. Elsewhere it stays silent, because cron mails output. */
export const onTerminal = <R>(notice: Effect.Effect<void, never, R>): Effect.Effect<void, never, R> =>
  Effect.suspend(() => isatty(2) ? Effect.delay(notice, "2 seconds") : Effect.void)
