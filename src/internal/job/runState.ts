/**
 * What a run's work and its job tell each other when the job is stopped during that run.
 */
import * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import type * as Fiber from "effect/Fiber"
import * as Latch from "effect/Latch"
import { isInterruptible, OnResultAfterAbort } from "../lock/guarding/promiseWork.ts"
import type { RunKind } from "./currentTick.ts"

/** The state of one run in this process. */
export class RunState {
  /** When the run's tick was due, in milliseconds since 1970. */
  readonly due: number
  readonly kind: RunKind
  /** Open it to end the run's grace period early, or as soon as it begins. */
  readonly graceEnded: Latch.Latch = Latch.makeUnsafe(false)
  /**
   * The grace of a job without a `gracePeriod`. It lasts until the work has returned or waits for something, so that a
   * run whose last step stops its own job counts as finished.
   */
  minimumGrace: Effect.Effect<void> = Effect.yieldNow
  /** Whether the work itself has stopped the job. */
  isStoppedFromInside = false
  /** Whether async work is cut short because the runtime that it shares with Effect code is disposed of. */
  hasLostRuntime = false
  /** Whether the work went on after its interruption, so that a restart may do all of it a second time. */
  mayHaveFinished = false
  private fiber: Fiber.Fiber<unknown, unknown> | undefined

  constructor(due: number, kind: RunKind) {
    this.due = due
    this.kind = kind
  }

  /** Runs the user's work as this run. */
  attach<A, E, R>(work: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> {
    return Effect.withFiber((fiber) => {
      this.fiber = fiber
      const services = Context.make(CurrentRun, this).pipe(
        Context.add(OnResultAfterAbort, () => void (this.mayHaveFinished = true))
      )
      return Effect.provideContext(work, services)
    })
  }

  /** Call this when fibers with these ids have interrupted the job. */
  onJobInterrupted(interruptors: ReadonlySet<number>): void {
    if (this.fiber !== undefined && interruptors.has(this.fiber.id)) this.isStoppedFromInside = true
  }

  /** Call this just before the work is interrupted. An uninterruptible step goes on, and may be the work's last. */
  onInterruptingWork(): void {
    const { fiber } = this
    this.mayHaveFinished = fiber !== undefined && (fiber.pollUnsafe()?._tag === "Success" || !isInterruptible(fiber))
  }
}

/** The run to which the current fiber belongs. If jobs are nested, the innermost job sets it. */
export const CurrentRun: Context.Reference<RunState | undefined> = Context.Reference<RunState | undefined>(
  "effect-lock/CurrentRun",
  { defaultValue: () => undefined }
)
