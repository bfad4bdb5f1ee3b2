/**
 * Tracks whether the Redis user may run PUBSUB NUMSUB, which the queues of waiters need to tell who is still listening.
 * Locking works without that permission, and the ACL rules for earlier library versions lack it.
 *
 * Without the permission, this process neither queues nor wakes anybody. Its own waiters poll, and so do others that
 * wait for a lock that it holds.
 *
 * We learn that the permission is missing only when a script fails. That script may already have removed the first
 * waiter from the queue. The removed waiter is queued again at its next poll.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import type { BackendReason } from "../../../LockError.ts"
import type { RedisClient } from "../connection/client.ts"
import type { Inbox } from "./wakeUps.ts"

/** Remembers whether the current connection's user may run PUBSUB NUMSUB, which queues need. */
export class QueuePermission {
  private readonly client: Pick<RedisClient, "command" | "connections">
  /** The number of the connection on which the server refused PUBSUB NUMSUB. */
  private refusedOnConnection: number | undefined

  constructor(client: Pick<RedisClient, "command" | "connections">) {
    this.client = client
  }

  /** Tests whether the user may run PUBSUB NUMSUB. A script's error does not always name the refused command. */
  probe(timeout: Duration.Duration): Effect.Effect<boolean, BackendReason> {
    return Effect.catchIf(
      Effect.as(this.client.command("PUBSUB", ["NUMSUB"], timeout), true),
      isMissingPermission,
      () => {
        this.refusedOnConnection = this.client.connections()
        return Effect.succeed(false)
      }
    )
  }

  /** The warning to log if the Redis user may not run PUBSUB NUMSUB. */
  get problem(): string | undefined {
    return this.isRefused
      ? "waiters in this process fall back to polling: its user may not run PUBSUB NUMSUB, so it wakes no waiters either. "
        + "Add +zcard +zrange +pubsub|numsub to the user's ACL rule, then reconnect the process"
      : undefined
  }

  /** Whether the server has refused PUBSUB NUMSUB on the current connection. */
  get isRefused(): boolean {
    return this.refusedOnConnection === this.client.connections()
  }
}

/** Whether the server has refused a command for good, because the user may not run it. */
export const isMissingPermission = (reason: BackendReason): boolean =>
  reason._tag === "Unauthorized" && !reason.isRetryable

/** Names a permission for queues that the user lacks. `undefined` if there is none, or the server does not answer. */
export const missingQueuePermission = (queues: QueuePermission, inbox: Inbox): Effect.Effect<string | undefined> =>
  Effect.gen(function*() {
    const timeout = Duration.seconds(5)
    if (!(yield* queues.probe(timeout))) return queues.problem
    yield* Effect.timeoutOption(inbox.open, timeout)
    return undefined
  }).pipe(
    Effect.catch((reason) =>
      Effect.succeed(
        isMissingPermission(reason) ? `waiters cannot subscribe to their channel: ${reason.detail}` : undefined
      )
    )
  )

/** Pass this to a script in place of the prefix of the wake-up channels, and the script skips the queue of waiters. */
export const noChannels = ""
