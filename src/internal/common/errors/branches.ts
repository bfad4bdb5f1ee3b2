/**
 * Tells a bug in a concurrent branch of guarded work from a failed clean-up.
 *
 * An interrupted `Effect.all` or `Effect.forEach` ends with the same cause for both: the interruption, and then the
 * defect. Only the exit of the branch's own fiber shows whether it had failed before it was interrupted.
 */
import * as Cause from "effect/Cause"
import type * as Context from "effect/Context"
import type * as Exit from "effect/Exit"
import type * as Fiber from "effect/Fiber"
import * as Metric from "effect/Metric"
import { isTagged } from "effect/Predicate"
import { branchesTag, type SharedBranches } from "../copies/copies.ts"

/**
 * Observes the fibers that a guard's work starts. Provide it to the work as `Metric.FiberRuntimeMetrics`.
 * Effect's `Supervisor` could replace that hook.
 */
export class Branches implements Metric.FiberRuntimeMetricsService, SharedBranches {
  readonly _tag: typeof branchesTag = branchesTag
  /** The fiber in which the guard runs its work. */
  rootId: number | undefined
  /** The application's own hook, which still gets every event. */
  metrics: Metric.FiberRuntimeMetricsService | undefined
  private isStopped = false
  /** Whether a fiber has started since the stop. Such a fiber belongs to the clean-up. */
  private hasCleanUpFibers = false
  /** Whether the work has replaced this hook, as `Metric.enableRuntimeMetrics` does, so that its branches are unseen. */
  private isReplaced = false
  private bugs: WeakSet<Cause.Reason<unknown>> | undefined

  /** An enclosing guard may belong to another loaded copy of this package. */
  static [Symbol.hasInstance](hook: unknown): boolean {
    return isTagged(hook, branchesTag)
  }

  /** The branches of the innermost guard around `fiber`. */
  static around(fiber: Fiber.Fiber<unknown, unknown>): Branches | undefined {
    const hook = fiber.getRef(Metric.FiberRuntimeMetrics)
    return hook instanceof Branches ? hook : undefined
  }

  /** Call this in the work's fiber, before providing the hook. */
  onStart(root: Fiber.Fiber<unknown, unknown>): void {
    const hook = root.getRef(Metric.FiberRuntimeMetrics)
    this.metrics = hook instanceof Branches ? hook.metrics : hook
    this.rootId = root.id
  }

  recordFiberStart(context: Context.Context<never>): void {
    this.hasCleanUpFibers = this.isStopped
    this.metrics?.recordFiberStart(context)
  }

  recordFiberEnd(context: Context.Context<never>, exit: Exit.Exit<unknown, unknown>): void {
    if (exit._tag === "Failure" && exit.cause.reasons[0]?._tag === "Die") {
      // The hook does not say which fiber has ended. The stop interrupts the branches, but not the clean-up's fibers.
      const isBranch = !this.hasCleanUpFibers || Cause.hasInterrupts(exit.cause)
      if (isBranch) (this.bugs ??= new WeakSet()).add(exit.cause.reasons[0])
    }
    this.metrics?.recordFiberEnd(context, exit)
  }

  /** Call this before interrupting the work. */
  onStop(root: Fiber.Fiber<unknown, unknown>): void {
    this.isReplaced ||= Branches.around(root) !== this
    this.isStopped = true
  }

  /** Whether `reason` is a defect with which a branch has failed, or may have failed, by itself. */
  isBug(reason: Cause.Reason<unknown>): boolean {
    return this.isReplaced ? reason._tag === "Die" : this.bugs?.has(reason) === true
  }
}
