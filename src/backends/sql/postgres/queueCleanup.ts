/**
 * Removes callers that gave up during an outage from the lock's queue, as soon as the database answers again. Otherwise
 * the free lock would be saved for each such caller for `turnDuration`, which delays the real waiters.
 */
import type * as Cause from "effect/Cause"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Schedule from "effect/Schedule"
import type * as Scope from "effect/Scope"
import type { Failure } from "../errors.ts"
import { reasonOf } from "../reasons.ts"

/**
 * The most callers that can await removal. Any more stay queued, and each delays the other waiters by `turnDuration`.
 */
const maxPending = 1000

const retrySchedule = Schedule.jittered(Schedule.spaced("1 second"))

const isOutage = (failure: Failure | Cause.TimeoutError): boolean =>
  failure._tag === "TimeoutError" || reasonOf(failure, "").isRetryable

/** Removes callers that have stopped waiting from the locks' queues. It uses one background fiber per backend. */
export class QueueCleanup {
  private readonly scope: Scope.Scope
  private readonly pending = new Map<string, Effect.Effect<unknown, Failure>>()
  private isRunning = false

  constructor(scope: Scope.Scope) {
    this.scope = scope
  }

  /**
   * Runs `release`. If that fails, retries `leave` in the background. `leave` must only remove `owner` from the queue.
   */
  leaveIfFails<A>(
    release: Effect.Effect<A, Failure>,
    owner: string,
    leave: Effect.Effect<unknown, Failure>
  ): Effect.Effect<A, Failure> {
    return Effect.onExit(release, (exit) => Exit.isSuccess(exit) ? Effect.void : this.add(owner, leave))
  }

  private add(owner: string, leave: Effect.Effect<unknown, Failure>): Effect.Effect<void> {
    return Effect.suspend(() => {
      if (this.pending.size < maxPending) this.pending.set(owner, leave)
      if (this.isRunning) return Effect.void
      this.isRunning = true
      const run = Effect.withTracerEnabled(Effect.interruptible(this.run), false)
      return Effect.asVoid(Effect.forkIn(run, this.scope))
    })
  }

  private get run(): Effect.Effect<void> {
    return Effect.gen({ self: this }, function*() {
      while (this.pending.size > 0) {
        for (const [owner, leave] of this.pending) {
          yield* Effect.ignore(
            Effect.retry(Effect.timeout(leave, "5 seconds"), { schedule: retrySchedule, while: isOutage })
          )
          this.pending.delete(owner)
        }
      }
      this.isRunning = false
    })
  }
}
