/**
 * The core's state for one backend instance: local queues, timers and grants. It also sends releases. Nothing here is
 * module-global, so two backends in one process, or two tests, share nothing.
 */
import * as Cause from "effect/Cause"
import type * as Clock from "effect/Clock"
import type * as Context from "effect/Context"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import type * as Fiber from "effect/Fiber"
import type * as Option from "effect/Option"
import type * as Result from "effect/Result"
import { LockBackend } from "../LockBackend.ts"
import { backendError, type InvalidLockRequest, type LockBackendError, Misconfigured } from "../LockError.ts"
import { LockDefaults, type LockOptions, resolve, type ResolvedOptions } from "../LockOptions.ts"
import type { Part } from "../LockPart.ts"
import { type Warn, warnOnce } from "../LockWarning.ts"
import { type Call, callUninterruptibly } from "./callTimeout.ts"
import type { Grant } from "./grant.ts"
import type { LocalQueue } from "./localQueue.ts"
import { OptionsCache } from "./optionsCache.ts"
import { Outage, pauseAfter } from "./outage.ts"
import { reasonText, Telemetry } from "./telemetry.ts"
import { sleepFor, Timer } from "./timer.ts"
import { signalWithin } from "./waitForCallback.ts"

/** A release to send. `handle` is read at the time of sending, after the last renewal has ended. */
export interface Release {
  readonly key: string
  readonly ownerId: string
  readonly part: Part | undefined
  readonly handle: () => Option.Option<string>
  readonly unanswered: boolean
  /** How long the backend should keep the lock closed, in milliseconds. */
  readonly closedFor?: number | undefined
  /** The timeout of one call, in milliseconds. */
  readonly operationTimeout: number
  /** A failed release is retried until this time, in monotonic milliseconds. */
  readonly retryUntil: number
  readonly timer: Timer
  /** A context and not the acquiring fiber, because a fiber that has ended forgets its context. */
  readonly context: Context.Context<never>
}

/** The core's state for one backend instance. */
export class BackendState {
  readonly backend: LockBackend["Service"]
  /** Which operations enforce their own timeout. */
  readonly isBounded: { readonly acquire: boolean; readonly renew: boolean; readonly release: boolean }
  readonly telemetry: Telemetry
  readonly outage: Outage
  /** How many callers wait for a lock. */
  waiting = 0
  /** How many of the waiters are on standby for leadership or a job. */
  standingBy = 0
  readonly queues = new Map<string, LocalQueue>()
  readonly leases = new Set<Grant>()
  /** Why the last grant was degraded, if it was. */
  private degraded: string | undefined
  /** The warning was logged that a cooldown on this backend ends with the process. */
  hasWarnedOfCooldown = false
  /** The warning was logged that locks were taken out of order. */
  hasWarnedOfOrder = false
  private readonly timers: Array<Timer> = []
  private readonly limits: { readonly minTtl: number; readonly granularity: number }
  private readonly optionsCache = new OptionsCache()
  private acquiring = 0
  private idle: (() => void) | undefined

  private constructor(backend: LockBackend["Service"]) {
    this.backend = backend
    this.isBounded = {
      acquire: LockBackend.isBounded(backend.tryAcquire),
      renew: LockBackend.isBounded(backend.renew),
      release: LockBackend.isBounded(backend.release)
    }
    this.telemetry = new Telemetry(backend.slot)
    this.outage = new Outage(backend.name, this.telemetry)
    this.limits = {
      minTtl: Duration.toMillis(backend.capabilities.minTtl),
      granularity: Duration.toMillis(backend.capabilities.ttlGranularity)
    }
  }

  /** The state of a backend, created on first use. */
  static of(
    backend: LockBackend["Service"],
    operation: LockBackendError["operation"],
    key?: string
  ): BackendState | LockBackendError {
    const slot = backend.slot
    if (slot.service !== backend) {
      const detail = "this LockBackend is a copy of another; make it with LockBackend.make"
      return misconfigured(backend.name, operation, key, detail)
    }
    if (slot.closed) return closedError(backend.name, operation, key)
    if (slot.state !== undefined) return slot.state as BackendState
    const instance = new BackendState(backend)
    slot.state = instance
    return instance
  }

  get isClosed(): boolean {
    return this.backend.slot.closed
  }

  /** Options of a call, validated. */
  options(
    fiber: Fiber.Fiber<unknown, unknown>,
    options: LockOptions | undefined
  ): Result.Result<ResolvedOptions, InvalidLockRequest> {
    const defaults = fiber.getRef(LockDefaults)
    const cached = this.optionsCache.find(options, defaults)
    if (cached !== undefined) return cached
    let hasWarning = false
    const resolved = resolve(this.limits, options, defaults, this.backend.defaults, (...warning) => {
      hasWarning = true
      this.warnIn(fiber)(...warning)
    })
    // Options with a warning are not cached: the next caller may have another log that has not seen it.
    if (!hasWarning) this.optionsCache.add(options, defaults, resolved)
    return resolved
  }

  /** Warns once, in the caller's log. */
  warnIn(fiber: Fiber.Fiber<unknown, unknown>): Warn {
    const log = (warning: string) => this.telemetry.logIn(fiber.context, "Warning", {}, warning)
    return (...warning) => warnOnce(fiber, log, ...warning)
  }

  timerOf(fiber: Fiber.Fiber<unknown, unknown>, clock: Clock.Clock): Timer {
    const existing = this.timers.find((timer) => timer.clock === clock)
    if (existing !== undefined) return existing
    // Remove the timers of clocks that no longer have a lease, such as the clock of a finished test.
    for (let i = this.timers.length - 1; i >= 0; i--) {
      if (this.timers[i]!.size === 0) this.timers.splice(i, 1)
    }
    const timer = new Timer(fiber, clock)
    this.timers.push(timer)
    return timer
  }

  /** How many leases, calls and waits are on a timer. */
  get timerEntries(): number {
    return this.timers.reduce((sum, timer) => sum + timer.size, 0)
  }

  /** Counts an acquisition in progress. The backend stays open until all of them have ended. */
  begin(): void {
    this.acquiring++
  }
  end(): void {
    if (--this.acquiring === 0) this.idle?.()
  }

  /** Whether a grant is degraded in a new way. A master can be down for hours, and is logged only once. */
  isNewlyDegraded({ degraded }: { readonly degraded?: string | undefined }): boolean {
    const isNew = degraded !== undefined && degraded !== this.degraded
    this.degraded = degraded
    return isNew
  }

  /**
   * Retries a release until it is answered or its time is up. A failure is logged, and the lease then expires after its
   * ttl. `onOver` is always called, because the next waiter depends on it.
   */
  sendRelease(
    release: Release,
    onOver: () => void,
    budget = release.operationTimeout,
    failures = 0
  ): Effect.Effect<void> {
    const { closedFor, context, timer, key, operationTimeout, ownerId, part, retryUntil, unanswered } = release
    const { backend, telemetry } = this
    const send = () => {
      const request = { key, ownerId, part, handle: release.handle(), unanswered, budget: Duration.millis(budget) }
      return backend.release(closedFor === undefined ? request : { ...request, closedFor: Duration.millis(closedFor) })
    }
    const over = () => {
      onOver()
      return Effect.void
    }
    const call: Call = { backend: backend.name, operation: "release", key, budget, isBounded: this.isBounded.release }
    return callUninterruptibly(this, call, send, over, (error) => {
      const giveUp = (why: string) => {
        const line = `could not release lock ${JSON.stringify(key)}; it expires after its ttl (${why})`
        telemetry.logIn(context, "Warning", { key, ownerId }, line)
        return over()
      }
      // The caller's clock and the backend's error may both throw.
      const timeLeft = Effect.suspend(() => {
        telemetry.onBackendError(context, error)
        const pause = pauseAfter(error, context, failures)
        const left = retryUntil - timer.now().monotonic - pause
        return error.isRetryable && left > 0 ? Effect.as(sleepFor(pause), left) : Effect.fail(reasonText(error))
      })
      return Effect.matchCauseEffect(timeLeft, {
        onSuccess: (left) => this.sendRelease(release, onOver, Math.min(operationTimeout, left), failures + 1),
        onFailure: (cause) => giveUp(String(Cause.squash(cause)))
      })
    })
  }

  /**
   * Ends everything while the driver is still open: waiters fail, leases become `LockLost(BackendClosed)` and are
   * released. Bounded by the releases' own budgets.
   */
  get close(): Effect.Effect<void> {
    return Effect.suspend(() => {
      for (const queue of [...this.queues.values()]) {
        queue.close(closedError(this.backend.name, "acquire", queue.key))
      }
      const released = Effect.suspend(() =>
        Effect.forEach([...this.leases], (lease) => lease.close, { concurrency: "unbounded", discard: true })
      )
      // Checked after the releases: the acquisitions in progress may have ended by then.
      const idle = signalWithin<void>(this, closeTimeout, (signal) => {
        this.idle = () => signal()
        if (this.acquiring === 0) signal()
        return () => {
          this.idle = undefined
        }
      })
      const quiet = Effect.sync(() => {
        for (const timer of this.timers) if (timer.size === 0) timer.disarm()
      })
      return Effect.andThen(Effect.andThen(released, idle), quiet)
    })
  }
}

// An acquisition ends within one attempt and one release, each at most a third of its ttl. This limit only matters for
// a driver that hangs with a huge operationTimeout.
const closeTimeout = 60_000

/** The error of a call on a backend whose layer is closed. */
export const closedError = (
  backend: string,
  operation: LockBackendError["operation"],
  key: string | undefined
): LockBackendError =>
  misconfigured(
    backend,
    operation,
    key,
    "the layer of this backend is closed; provide it around everything that uses its locks"
  )

const misconfigured = (
  backend: string,
  operation: LockBackendError["operation"],
  key: string | undefined,
  detail: string
): LockBackendError => backendError(backend, operation, key, new Misconfigured({ detail, outcome: "none" }))
