/** Checks the permissions that only waiters need, because their absence would not show before the first contention. */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import type { BackendReason } from "../../../LockError.ts"
import type { RedisClient } from "../connection/client.ts"
import type { Inbox } from "./wakeUps.ts"

/** Names a permission for queues that the user lacks. `undefined` if there is none, or the server does not answer. */
export const missingQueuePermission = (client: RedisClient, inbox: Inbox): Effect.Effect<string | undefined> =>
  Effect.matchEffect(client.command("PUBSUB", ["NUMSUB"], timeout), {
    onFailure: (reason) => Effect.succeed(refusalOf("waiters cannot be queued", reason)),
    onSuccess: () =>
      Effect.match(Effect.timeoutOption(inbox.open, timeout), {
        onFailure: (reason) => refusalOf("waiters cannot subscribe to their channel", reason),
        onSuccess: () => undefined
      })
  })

const timeout = Duration.seconds(5)

const refusalOf = (consequence: string, reason: BackendReason): string | undefined =>
  reason._tag === "Unauthorized" && !reason.isRetryable ? `${consequence}: ${reason.detail}` : undefined
