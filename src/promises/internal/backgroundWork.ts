/**
 * One call of a job's or a leader's function, that is one run or one term. It decides when the function's signal is
 * aborted.
 */
import * as Effect from "effect/Effect"
import type * as Fiber from "effect/Fiber"
import type { RunState } from "../../internal/job/runState.ts"
import { checkOnRead } from "../../internal/lock/guarding/checkedSignal.ts"
import type { LeaseContext } from "../../internal/lock/guarding/leaseContext.ts"
import { promiseWork } from "../../internal/lock/guarding/promiseWork.ts"
import type { Work } from "../Locks.ts"
import { type EnclosingWork, runAsEnclosingWork } from "./enclosingWork.ts"
import { afterPendingPromises } from "./fakeTimers.ts"
import { heldOf } from "./held.ts"
import type { Runner } from "./runners.ts"
import { withoutStack } from "./stacks.ts"

/** The job or leader to which the work belongs. */
interface Owner {
  readonly key: string
  /** Such as `job "report"`. */
  readonly name: string
  readonly runner: Runner
  /** Called when the work's signal is aborted. */
  onAborted(): void
}

export class BackgroundWork implements EnclosingWork {
  readonly signal: AbortSignal
  /** Whether the user's function is running. */
  isWorking = false
  /** Whether the signal is aborted. Unlike reading `signal.aborted`, reading this never aborts it. */
  isAborted = false
  private readonly owner: Owner
  /** The job's side of the run; `undefined` for a leader's term. */
  private readonly run: RunState | undefined
  private readonly controller = new AbortController()
  private readonly aborted = Promise.withResolvers<void>()
  /** The calls of `schedule` and `lead` that the function has made, and that have not settled. */
  private readonly starts = new Set<Promise<unknown>>()
  private deadlockWarning: Fiber.Fiber<void, unknown> | undefined

  constructor(owner: Owner, run: RunState | undefined) {
    this.owner = owner
    this.run = run
    this.signal = this.controller.signal
    this.signal.addEventListener("abort", () => {
      this.isAborted = true
      this.aborted.resolve()
      owner.onAborted()
    })
    if (run !== undefined) run.minimumGrace = this.minimumGraceOf(run)
  }

  /** Calls the user's function. Run this effect under the lock. */
  call(work: Work<unknown>): Effect.Effect<unknown, unknown> {
    const start = async (leaseContext: LeaseContext | undefined): Promise<unknown> => {
      // Start the work in a microtask, outside the running fiber, so that it can be aborted before its first `await`.
      await Promise.resolve()
      this.signal.throwIfAborted()
      this.isWorking = true
      try {
        const held = heldOf(this.owner.key, leaseContext!, this.signal)
        return await runAsEnclosingWork(leaseContext!, this, () => work(held))
      } catch (error) {
        // The work has probably thrown because it could no longer use the runtime.
        if (this.owner.runner.isClosed?.() === true) this.onRuntimeDisposed()
        throw error
      } finally {
        this.isWorking = false
        this.deadlockWarning?.interruptUnsafe()
        if (this.run === undefined) this.controller.abort(this.abortError("has ended its term"))
        // The job would record a result that comes before its interruption as the end of the tick.
        if (this.run?.hasLostRuntime === true) await this.aborted.promise
      }
    }
    return promiseWork(start, this.controller, (error) => error ? withoutStack(error) : this.abortError("was stopped"))
  }

  /** Call this when the function has stopped its own job or leader. */
  onStoppedFromInside(): void {
    const { owner: { name, runner }, run } = this
    if (run !== undefined) return void (run.isStoppedFromInside = true)
    // Work that awaits its own `stop()` never ends, and nobody else can lead. A job logs that by itself.
    const line =
      `${name} still runs 10s after its work called stop(), so nobody else can lead. The work must not await stop()`
    this.deadlockWarning ??= runner.fork(Effect.delay(Effect.logWarning(line), "10 seconds"))
  }

  onStarting(start: Promise<unknown>): void {
    const forget = () => this.starts.delete(start)
    this.starts.add(start)
    start.then(forget, forget)
  }

  onRuntimeDisposed(runner: Runner = this.owner.runner): void {
    if (this.run === undefined || this.isAborted || runner !== this.owner.runner) return
    this.run.hasLostRuntime = true
    this.run.graceEnded.openUnsafe()
  }

  /**
   * Lasts until the function has returned or waits for something. If it has stopped its own job in order to replace it,
   * it may also wait for `schedule`. Work that reads its signal has more to do, so a reading ends this grace.
   */
  private minimumGraceOf(run: RunState): Effect.Effect<void> {
    const untilWorkWaits: Effect.Effect<void> = Effect.flatMap(
      afterPendingPromises,
      () =>
        run.isStoppedFromInside && this.starts.size > 0
          ? Effect.andThen(Effect.promise(() => Promise.allSettled(this.starts)), untilWorkWaits)
          : Effect.void
    )
    return Effect.suspend(() => {
      checkOnRead(this.controller, () => run.graceEnded.openUnsafe())
      return untilWorkWaits
    })
  }

  private abortError(what: string): Error {
    return withoutStack(new DOMException(`${this.owner.name} ${what}`, "AbortError"))
  }
}
