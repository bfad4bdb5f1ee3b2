/** The user's function of a generated program, in async code and in Effect. */
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Lock from "../../../../../src/Lock.ts"
import type { LockBackend } from "../../../../../src/LockBackend.ts"
import type { Locks } from "../../../../../src/promises/Locks.ts"
import type { Execution, History } from "./history.ts"
import type { Task } from "./program.ts"

/** What the function can do to its own task and machine. */
export interface Own {
  readonly machine: number
  readonly locks: Locks
  readonly stop: () => void
  /** Starts the task again. */
  readonly start: () => Promise<unknown> | undefined
  readonly close: () => void
}

const stepMillis = 300
/** A sibling works for longer than any other work. */
const siblingSteps = 14
const broken = "the work is broken"

export class RunningExecution {
  private readonly history: History
  private readonly own: Own
  private readonly execution: Execution
  /** A key that nobody else takes. */
  private readonly ownKey: string

  constructor(history: History, own: Own, task: Task, tick?: number) {
    this.history = history
    this.own = own
    this.execution = { task, machine: own.machine, tick, begunAt: history.world.now }
    this.ownKey = `own/${history.executions.push(this.execution)}`
    this.note("begins")
  }

  async inAsyncCode(signal: AbortSignal): Promise<void> {
    const { execution, execution: { task: { work } }, own } = this
    signal.addEventListener("abort", () => {
      execution.abort = { at: this.history.world.now, isAfterEnd: execution.end !== undefined }
      this.note("is aborted")
    })
    if (work.sibling === "checks") void this.sibling(signal)
    if (work.sibling === "checks under its own lock") {
      own.locks.withLock(`${this.ownKey}/sibling`, ({ signal }) => this.sibling(signal)).catch(() => {})
    }
    try {
      for (let left = work.lasts; left > 0; left -= stepMillis) {
        if (work.onAbort === "throws") signal.throwIfAborted()
        if (work.onAbort === "returns" && signal.aborted) return this.end("returned")
        const step = () => this.sleep(stepMillis, work.onAbort === "listens" ? signal : undefined)
        await (work.takesLocks ? own.locks.withLock(this.ownKey, step) : step())
      }
      const rest = this.takeLastStep()
      if (rest !== undefined) await rest
      if (work.lastStep === "stops and goes on") await this.sleep(stepMillis).then(() => this.finish())
      this.end("returned")
    } catch (error) {
      this.end("threw")
      throw error
    }
  }

  get inEffect(): Effect.Effect<unknown, unknown, LockBackend> {
    const { work } = this.execution.task
    const step = work.takesLocks ? Lock.guard(Effect.sleep(stepMillis), this.ownKey) : Effect.sleep(stepMillis)
    const goOn = Effect.delay(Effect.sync(() => this.finish()), stepMillis)
    const main = Effect.replicateEffect(step, work.lasts / stepMillis).pipe(
      Effect.andThen(Effect.try(() => void this.takeLastStep()?.catch(() => {}))),
      Effect.andThen(work.lastStep === "stops and goes on" ? goOn : Effect.void),
      Effect.onExit((exit) => Effect.sync(() => this.end(Exit.isSuccess(exit) ? "returned" : "threw")))
    )
    const steps = Effect.replicateEffect(Effect.delay(Effect.sync(() => this.siblingWorks()), stepMillis), siblingSteps)
    const sibling = work.sibling === "checks" ? steps : Lock.guard(steps, `${this.ownKey}/sibling`)
    return Effect.andThen(
      work.sibling === "none" ? Effect.void : Effect.forkChild(sibling),
      work.onAbort === "ignores" ? Effect.uninterruptible(main) : main
    )
  }

  /** Returns what the function still has to wait for. */
  private takeLastStep(): Promise<unknown> | undefined {
    const { execution: { task: { work: { lastStep } } }, own } = this
    if (lastStep === "throws") throw new Error(broken)
    if (lastStep !== "stops and goes on") this.finish()
    this.note(lastStep)
    if (lastStep === "closes its locks") own.close()
    else if (lastStep !== "returns") {
      this.history.stops.add(this.history.world.now)
      own.stop()
    }
    // The machine may be shutting down, and then refuses the new task.
    return lastStep === "replaces" ? own.start()?.catch(() => {}) : undefined
  }

  private finish(): void {
    this.execution.doneAt = this.history.world.now
    this.note("is done")
  }

  private async sibling(signal: AbortSignal): Promise<void> {
    for (let step = 0; step < siblingSteps; step++) {
      await this.sleep(stepMillis)
      if (signal.aborted) return
      this.siblingWorks()
    }
  }

  private siblingWorks(): void {
    this.execution.siblingWorkedAt = this.history.world.now
  }

  private sleep(millis: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      this.history.world.after(millis, resolve)
      if (this.execution.abort !== undefined && signal !== undefined) reject(signal.reason)
      signal?.addEventListener("abort", () => reject(signal.reason))
    })
  }

  private end(how: "returned" | "threw"): void {
    this.execution.end = { at: this.history.world.now, how }
    this.note(how)
  }

  private note(what: string): void {
    const { machine, task: { key, kind }, tick } = this.execution
    this.history.world.note(`machine ${machine}: ${kind} "${key}"${tick === undefined ? "" : ` of ${tick}`} ${what}`)
  }
}
