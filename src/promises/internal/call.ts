/**
 * One call of `withLock`. A fiber takes and holds the lock. The work runs in the caller's own async function, so its
 * stack and its async context are the caller's.
 */
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Fiber from "effect/Fiber"
import type * as Option from "effect/Option"
import { abortOnRead, checkOnRead } from "../../internal/lock/guarding/checkedSignal.ts"
import { type LeaseContext, openLeaseContexts, runInLeaseContext } from "../../internal/lock/guarding/leaseContext.ts"
import { isAbortOf, promiseWork } from "../../internal/lock/guarding/promiseWork.ts"
import type { HeldLease } from "../../internal/lock/holding/heldLease.ts"
import { closedDuringWorkError, closedError, errorOf, LocksClosed } from "./closed.ts"
import type { EnclosingWork } from "./enclosingWork.ts"
import { heldOf } from "./held.ts"
import type { Request } from "./request.ts"
import type { Runner } from "./runners.ts"
import { withCallerStack, withoutStack } from "./stacks.ts"
import { underLock } from "./underLock.ts"

/** One call, from its request until its lock is released. */
export class Call<A> {
  /** Whether the user's function is running. */
  isWorking = false
  readonly ended: Promise<Exit.Exit<Option.Option<A>, unknown>>
  private readonly request: Request<A>
  private readonly controller = new AbortController()
  /** Resolves with the context of held leases once the lock is held, or `undefined` if the work will not run. */
  private readonly granted = Promise.withResolvers<LeaseContext | undefined>()
  private readonly workResult = Promise.withResolvers<A>()
  private readonly interrupt: () => void
  /** The lease contexts of the locks under which this call is made. */
  private readonly outerContexts = openLeaseContexts()
  /** Set when the work begins. With several keys, this is the last key's lease. */
  private lease: HeldLease | undefined
  private interruptedBy: Error | undefined
  /** The call's result if the runtime was disposed of during the work. The fiber itself then ends as interrupted. */
  private exitAfterDisposal: Exit.Exit<Option.Option<A>, unknown> | undefined

  constructor(runner: Runner, request: Request<A>, enclosing: EnclosingWork | undefined) {
    this.request = request
    const work = promiseWork(
      (leaseContext) => this.begin(leaseContext),
      this.controller,
      (loss) => this.abortReasonOf(loss)
    )
    const locked = underLock(work, request)
    // `Locks.close` waits for every call before it closes the runner.
    const fork = runner.forkUntracked ?? runner.fork
    const fiber = fork(
      runner.isClosed === undefined ? locked : this.closingOnInterrupt(locked, () => {
        if (runner.isClosed!()) enclosing?.onRuntimeDisposed(runner)
      })
    )
    this.interrupt = () => fiber.interruptUnsafe()
    this.ended = new Promise((resolve) =>
      fiber.addObserver((exit) => {
        this.granted.resolve(undefined)
        resolve(this.exitAfterDisposal ?? exit)
      })
    )
  }

  get key(): Request<A>["key"] {
    return this.request.key
  }

  private get hasBegun(): boolean {
    return this.lease !== undefined
  }

  /** Stops the call because the locks are closing. If the work has begun, the error says that it may be incomplete. */
  close(): void {
    if (this.interruptedBy instanceof LocksClosed) return
    this.stop(this.hasBegun ? this.abortReasonOf(undefined) : closedError())
  }

  /** Cancels a waiting call. Running work only has its signal aborted: if it finishes anyway, the call succeeds. */
  stop(reason: unknown): void {
    this.controller.abort(reason)
    if (this.hasBegun) return
    this.granted.resolve(undefined)
    this.interrupt()
  }

  /** Runs the work when the lock is held, and waits for the release. */
  async result(): Promise<Option.Option<A>> {
    const { signal } = this.controller
    const leaseContext = await this.granted.promise
    let thrown: unknown
    if (leaseContext === undefined) signal.throwIfAborted()
    else {
      try {
        signal.throwIfAborted()
        this.followOuterWork()
        const { key, work } = this.request
        const held = heldOf(key, leaseContext, signal)
        this.isWorking = true
        this.workResult.resolve(await runInLeaseContext(leaseContext, () => work(held)))
      } catch (error) {
        this.workResult.reject(thrown = isAbortOf(signal, error) ? signal.reason : this.replaceNestedClosedError(error))
      }
      this.isWorking = false
    }
    const exit = await this.ended
    if (Exit.isSuccess(exit)) return exit.value
    const error = errorOf(exit.cause)
    throw error === thrown && error !== this.interruptedBy ? error : withCallerStack(error)
  }

  /** Makes each reading of the work's signal find out whether the code around this call has been told to stop. */
  private followOuterWork(): void {
    const { controller, outerContexts, request: { signal: callerSignal } } = this
    // `callerSignal` may be the signal of another lock, which checks for an expired lease only when it is read.
    if (callerSignal !== undefined) checkOnRead(controller, () => callerSignal.aborted)
    if (outerContexts.length === 0) return
    // Failed work releases its lock while this call may still run, as another branch of its `Promise.all`.
    checkOnRead(controller, () => {
      if (outerContexts.some(({ hasFailed }) => hasFailed)) {
        abortOnRead(controller, "the work around this call has failed")
      }
    })
  }

  private begin(leaseContext: LeaseContext | undefined): Promise<A> {
    this.controller.signal.throwIfAborted()
    this.lease = leaseContext?.leases.last as HeldLease
    this.granted.resolve(leaseContext)
    return this.workResult.promise
  }

  /**
   * Runs `locked`, and handles the interruption that comes when the runtime is disposed of. If the user's work has
   * begun, this aborts its signal and waits for it to end, as `close` does. Any interruption calls `onInterrupt`.
   */
  private closingOnInterrupt<R>(
    locked: Effect.Effect<Option.Option<A>, unknown, R>,
    onInterrupt: () => void
  ): Effect.Effect<Option.Option<A>, unknown, R> {
    return Effect.acquireUseRelease(Effect.forkDetach(locked, { startImmediately: true }), Fiber.join, (child) => {
      if (child.pollUnsafe() !== undefined) return Effect.void
      const { hasBegun } = this
      if (hasBegun) this.close()
      onInterrupt()
      if (!hasBegun) return Fiber.interrupt(child)
      return Effect.map(Fiber.await(child), (exit) => void (this.exitAfterDisposal = exit))
    })
  }

  /**
   * A lock call inside the work may throw `LocksClosed`, which says that its work never began. This call's work has
   * begun, so report this call's own abort reason instead.
   */
  private replaceNestedClosedError(error: unknown): unknown {
    return error instanceof LocksClosed ? this.interruptedBy ?? error : error
  }

  /** Records and returns why running work is aborted: `loss` if its lock was lost, or else a `LocksClosed` error. */
  private abortReasonOf(loss: Error | undefined): Error {
    return this.interruptedBy = withoutStack(loss ?? closedDuringWorkError(this.lease!.key))
  }
}
