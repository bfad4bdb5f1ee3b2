/**
 * Counts waiters, and logs "still waiting" with the holder when one has waited for a long time.
 */
import * as Context from "effect/Context"
import * as Duration from "effect/Duration"
import * as Holder from "../../Holder.ts"
import * as Lease from "../../Lease.ts"
import type { BackendState } from "./backendState.ts"
import type { LocalQueue, LocalWaiter, LockRequest, Place } from "./localQueue.ts"
import { IsStandingBy } from "./telemetry.ts"
import type { Timer, TimerEntry } from "./timer.ts"

/** Milliseconds until the line is logged. */
const longWait = 30_000

/** Records that the caller begins to wait. Call the result when it stops. */
export const trackWaiter = (
  { fiber: { context }, backendState, timer, trace }: LockRequest,
  queue: LocalQueue,
  waiter: LocalWaiter
): () => void => {
  if (queue.grant !== undefined) trace?.onHeld([queue.grant.describe()])
  const warning = queue.longWaitWarning ??= new LongWaitWarning(backendState, timer, queue)
  warning.addWaiter()
  const waiters = queue.waiters ??= new Set()
  waiters.add(waiter)
  const count = (change: 1 | -1) => {
    backendState.waiting += change
    if (Context.get(context, IsStandingBy)) backendState.standingBy += change
    backendState.telemetry.onWaiting(context, change)
  }
  count(1)
  return () => {
    warning.removeWaiter()
    waiters.delete(waiter)
    count(-1)
  }
}

/** One timer entry for all waiters of a key. */
export class LongWaitWarning implements TimerEntry {
  dueAt = 0
  heapIndex = -1
  readonly ttl = Infinity
  private readonly backendState: BackendState
  private readonly timer: Timer
  private readonly queue: LocalQueue
  private waiting = 0
  private lastLogged: Place | undefined

  constructor(backendState: BackendState, timer: Timer, queue: LocalQueue) {
    this.backendState = backendState
    this.timer = timer
    this.queue = queue
  }

  addWaiter(): void {
    if (this.waiting++ > 0) return
    const now = this.timer.now()
    this.dueAt = now.monotonic + longWait
    this.timer.schedule(this, now)
  }

  removeWaiter(): void {
    if (--this.waiting > 0) return
    this.lastLogged = undefined
    this.timer.cancel(this)
  }

  onDue(now: Lease.Stamp): void {
    const { grant, oldestWaiter, parked, refusedBy } = this.queue
    const left = oldestWaiter === undefined ? longWait : oldestWaiter.since + longWait - now.monotonic
    this.dueAt = now.monotonic + (left > Lease.roundOff ? left : longWait)
    // Without a known holder the caller waits through an outage, which has its own log line.
    const holders = grant === undefined ? refusedBy : [grant.describe()]
    if (
      left > Lease.roundOff || oldestWaiter === undefined || oldestWaiter === this.lastLogged || holders === undefined
    ) return
    this.lastLogged = oldestWaiter
    const { key } = this.queue
    const others = grant === undefined ? parked : parked - 1
    const who = others === 0 ? "" : `, with ${others} more in this process`
    const waited = Holder.rounded(Duration.millis(now.monotonic - oldestWaiter.since))
    this.backendState.telemetry.logIn(
      oldestWaiter.fiber.context,
      "Info",
      { key },
      `still waiting for lock ${JSON.stringify(key)} after ${waited}${who}: it is held by ${
        holders.map(Holder.format).join("; ") || "another caller"
      }`
    )
  }
}
