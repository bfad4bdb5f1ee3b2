/**
 * Tells a timeout behind a burst from one on a silent server.
 */
import * as Duration from "effect/Duration"
import { behindBurst } from "../../internal/contract/burst.ts"
import { type BackendReason, TimedOut } from "../../LockError.ts"

/** So many commands that wait for their answers are a burst. */
const burst = 100

/** What the answers to one client show of the commands that wait for its server. */
export class Backlog {
  private waiting = 0
  private readonly now: () => number
  /** When the last answer came that a burst was waiting behind. */
  private seenAt = -Infinity

  /** `now` is in monotonic milliseconds. */
  constructor(now: () => number) {
    this.now = now
  }

  onSent(): void {
    this.waiting++
  }

  /** A command has its result, in time or not. */
  onEnd(isAnswered: boolean): void {
    if (this.waiting-- >= burst && isAnswered) this.seenAt = this.now()
  }

  /** Names the burst in a timeout, if the server was working through one at its `deadline`. */
  explain(reason: BackendReason, deadline = this.now()): BackendReason {
    if (reason._tag !== "TimedOut" || reason.detail.includes(behindBurst)) return reason
    const { after, detail, outcome } = reason
    const isRecent = deadline - this.seenAt <= Math.max(Duration.toMillis(after) / 2, 100)
    return isRecent ? new TimedOut({ after, detail: `${detail}. ${behindBurst}`, ...(outcome && { outcome }) }) : reason
  }
}
