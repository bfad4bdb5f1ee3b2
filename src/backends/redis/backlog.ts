/**
 * Tells a timeout behind a burst from one on a silent server.
 */
import * as Duration from "effect/Duration"
import { behindBurst } from "../../internal/contract/burst.ts"
import { type BackendReason, TimedOut } from "../../LockError.ts"

/** A command that waits for so many others stands behind a burst. */
const burst = 100

/** What the answers to one client show of the commands that wait for its server. */
export class Backlog {
  /** How many commands were answered, in time or not. */
  answers = 0
  private readonly now: () => number
  /** When the last command was answered that stood behind a burst. */
  private seenAt = -Infinity

  /** `now` is in monotonic milliseconds. */
  constructor(now: () => number) {
    this.now = now
  }

  /** `before` is what `answers` was when the command was sent. */
  onAnswer(before: number): void {
    if (this.answers++ - before >= burst) this.seenAt = this.now()
  }

  /** Names the burst in a timeout, if the server was working through one at its `deadline`. */
  explain(reason: BackendReason, deadline = this.now()): BackendReason {
    if (reason._tag !== "TimedOut" || reason.detail.includes(behindBurst)) return reason
    const { after, detail, outcome } = reason
    const isRecent = deadline - this.seenAt <= Math.max(Duration.toMillis(after) / 2, 100)
    return isRecent ? new TimedOut({ after, detail: `${detail}. ${behindBurst}`, ...(outcome && { outcome }) }) : reason
  }
}
