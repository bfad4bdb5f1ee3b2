/**
 * The pause between two attempts of the caller that has the turn, and the backend's wake-ups that cut it short.
 */
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import type * as Fiber from "effect/Fiber"
import * as Lease from "../../Lease.ts"
import type { LockBackend } from "../../LockBackend.ts"
import type { LocalQueue, LockRequest, Place } from "./localQueue.ts"
import { signalWithin } from "./waitForCallback.ts"

/** The longest pause in milliseconds while others wait behind the caller, whatever its own schedule says. */
const maxPauseWithWaiters = 2000

/**
 * One call's subscription to wake-ups, kept across attempts until it fires. A wake-up is only a hint and costs one
 * attempt. Repeated wake-ups are delayed, so that a backend can't cause a busy loop.
 */
export class WakeUps {
  private readonly backend: LockBackend["Service"]
  private readonly fiber: Fiber.Fiber<unknown, unknown>
  private readonly ownerId: string
  private readonly part: LockRequest["part"]
  private subscription: Fiber.Fiber<void, unknown> | undefined
  private wasted = 0
  isDue = false
  /** Called when it fires. */
  wake: (() => void) | undefined

  constructor({ fiber, backendState, part }: LockRequest, ownerId: string) {
    this.backend = backendState.backend
    this.fiber = fiber
    this.ownerId = ownerId
    this.part = part
  }

  /** Milliseconds to wait before subscribing: 0 at first, doubling with each wasted wake-up. */
  get delay(): number {
    return this.backend.awaitTurn === undefined ? Infinity : Math.min(2 ** this.wasted - 1, 50)
  }

  /** Takes the wake-up, if there is one. */
  take(): boolean {
    const { isDue } = this
    this.isDue = false
    if (isDue) this.wasted++
    return isDue
  }

  /** Called for an attempt that was due without a wake-up. */
  resetDelay(): void {
    this.wasted = 0
  }

  /** Subscribes, unless it already has. If the subscription fails, the caller falls back to polling. */
  start(key: string): void {
    const { backend, ownerId, part } = this
    if (this.subscription !== undefined || backend.awaitTurn === undefined || this.isDue) return
    const turn = Effect.suspend(() => backend.awaitTurn!({ key, ownerId, part }))
    const subscription = Effect.runForkWith(this.fiber.context)(turn)
    this.subscription = subscription
    subscription.addObserver((exit) => {
      this.subscription = undefined
      if (Exit.isFailure(exit)) return
      this.isDue = true
      this.wake?.()
    })
  }

  /** Ends it; the backend cleans up on interruption. */
  stop(): void {
    this.wake = undefined
    this.subscription?.interruptUnsafe()
  }
}

/**
 * Sleeps until the next attempt is due: `delay` milliseconds have passed, a wake-up came, the caller `mayHaveRoom`, the
 * wait ended, or waiters behind the caller need an earlier attempt. Only the sleep is interruptible, through `restore`.
 */
export const pause = (
  { backendState, timer, key }: LockRequest,
  queue: LocalQueue,
  place: Place,
  delay: number,
  wakeUps: WakeUps | undefined,
  mayHaveRoom: () => boolean,
  restore: <A, E, R>(effect: Effect.Effect<A, E, R>) => Effect.Effect<A, E, R>
): Effect.Effect<void> =>
  Effect.suspend(() => {
    const start = timer.now().monotonic
    const listenFrom = start + (wakeUps?.delay ?? Infinity)
    let listening = false
    const loop: Effect.Effect<void> = Effect.suspend(() => {
      const now = timer.now().monotonic
      if (!listening && now + Lease.roundOff >= listenFrom) {
        listening = true
        wakeUps!.start(key)
      }
      if (listening && wakeUps!.take()) return Effect.void
      const { parked } = queue
      const others = parked === 0 ? Infinity : start + maxPauseWithWaiters
      const until = Math.min(start + delay, place.until, others)
      if (until <= now + Lease.roundOff || backendState.isClosed || mayHaveRoom()) {
        wakeUps?.resetDelay()
        return Effect.void
      }
      const sleep = signalWithin<void>(
        backendState,
        (listening ? until : Math.min(until, listenFrom)) - now,
        (signal) => {
          queue.nudge = () => signal()
          if (wakeUps !== undefined) {
            wakeUps.wake = () => signal()
          }
          if (wakeUps?.isDue === true || queue.parked !== parked || backendState.isClosed || mayHaveRoom()) signal()
          return () => {
            queue.nudge = undefined
            if (wakeUps !== undefined) wakeUps.wake = undefined
          }
        }
      )
      return Effect.andThen(restore(sleep), loop)
    })
    return loop
  })
