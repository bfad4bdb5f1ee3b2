/**
 * Builds the backend request for a release.
 *
 * A release can start a cooldown, during which nobody can take the lock. It can also cancel an acquire attempt that got
 * no answer. A backend need not support both in one request, so a release that needs both sends two:
 *
 * 1. The first starts the cooldown.
 * 2. The second makes the backend refuse the owner id from then on, and frees the lock if the late attempt took it.
 *
 * The second is sent only once the cooldown is confirmed or over. Otherwise it would free the lock too early.
 */
import * as Duration from "effect/Duration"
import * as Option from "effect/Option"
import type { ReleaseRequest } from "../../../LockBackend.ts"
import type { Part } from "../../common/contract/parts.ts"

/** Identifies the lock to release, and the owner that holds it. */
export interface ReleaseTarget {
  readonly key: string
  readonly ownerId: string
  readonly part: Part | undefined
  /** Whether an acquire attempt with this owner id got no answer, and so may still reach the backend. */
  readonly unanswered: boolean
}

/**
 * Builds a request that frees the lock, or starts a cooldown if `cooldownMillis` is given. Times are milliseconds.
 *
 * The reply may be `Released` for a lease that had already ended.
 */
export const releaseRequest = (
  { key, ownerId, part, unanswered }: ReleaseTarget,
  handle: Option.Option<string>,
  timeout: number,
  cooldownMillis?: number
): ReleaseRequest => {
  const budget = Duration.millis(timeout)
  if (cooldownMillis !== undefined) {
    return {
      key,
      ownerId,
      part,
      handle,
      unanswered: false,
      budget,
      closedFor: Duration.millis(cooldownMillis),
      ignoresReply: true
    }
  }
  // Omit the handle after an unanswered attempt: that attempt may have arrived after the lease expired, and taken the
  // lock again under a handle that we don't know.
  return { key, ownerId, part, handle: unanswered ? Option.none() : handle, unanswered, budget, ignoresReply: true }
}
