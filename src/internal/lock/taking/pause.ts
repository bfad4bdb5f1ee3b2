/**
 * The steps between two attempts of the caller that has the turn.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import { roundOff, type Stamp } from "../../../Lease.ts"
import type { Held } from "../../../LockBackend.ts"
import type { Retry } from "../sending/sendQueue.ts"
import { signalWithin } from "../support/waitForCallback.ts"
import { type Caller, giveUp, type Step } from "./caller.ts"
import { waitOver } from "./verdict.ts"
import type { WakeUps } from "./wakeUps.ts"

/** The longest pause in milliseconds while others wait behind the caller, whatever its own schedule says. */
const maxPauseWithWaiters = 2000

/** After a refusal, sleeps for the schedule's next delay, or until something says that the lock may be free. */
export const pause = (caller: Caller, { pollWithin, retryAfter }: Held): Effect.Effect<Step> =>
  Effect.flatMap(caller.nextDelay(), (delay) => {
    if (delay === undefined) return Effect.succeed(giveUp(caller.contended("ScheduleOver")))
    const { queue, request: { options } } = caller
    // A lease that is not renewed is free at its expiry: never sleep past that.
    const free = Option.match(retryAfter, { onNone: () => Infinity, onSome: (d) => Duration.toMillis(d) + 1 })
    // Each attempt is a step of the schedule, and the caller's own may have few.
    const soon = pollWithin === undefined || options.ownSchedule ? Infinity : Duration.toMillis(pollWithin)
    const wakeUps = caller.wakeUps()
    // If the backend sends no wake-ups, a part released by this process triggers the next attempt.
    const mayHaveRoom = () => wakeUps === undefined && queue.partsEnded !== caller.partsEnded
    // With `pollWithin`, the backend keeps room for it, but not for long.
    return Effect.map(
      sleep(caller, Math.min(delay, free, soon), wakeUps, mayHaveRoom),
      (isWoken) => askAgain(caller, isWoken || pollWithin !== undefined ? "woken" : "poll")
    )
  })

/** After a failure, sleeps for `millis`. */
export const backOff = (caller: Caller, millis: number): Effect.Effect<Step> => {
  if (caller.patience === "waits") {
    return Effect.map(sleep(caller, millis, undefined, () => false), () => askAgain(caller))
  }
  const slept = signalWithin<void>(caller.backendState, millis, () => () => {})
  return Effect.map(caller.restore(slept), () => attemptNow(caller))
}

/** Asks, even if the wait is over. */
export const attemptNow = ({ request }: Caller, at: Stamp = request.timer.now()): Step => ({ _tag: "Attempt", at })

/** Asks again, unless the wait is over. */
export const askAgain = (caller: Caller, retry?: Retry): Step => {
  const at = caller.request.timer.now()
  return caller.isWaitOver(at.monotonic) ? giveUp(waitOver(caller)) : { _tag: "Attempt", at, retry }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** `true` after a wake-up, or if the caller `mayHaveRoom`. It also ends with the wait, or for the waiters behind it. */
const sleep = Effect.fnUntraced(
  function*(caller: Caller, millis: number, wakeUps: WakeUps | undefined, mayHaveRoom: () => boolean) {
    const { backendState, place, queue } = caller
    const start = caller.now()
    let listenAt = start + (wakeUps?.delay ?? Infinity)
    for (let now = start;; now = caller.now()) {
      if (now + roundOff >= listenAt) {
        listenAt = Infinity
        wakeUps!.start()
      }
      if (listenAt === Infinity && wakeUps?.take() === true) return true
      const { parked } = queue
      const until = Math.min(start + millis, place.until, parked === 0 ? Infinity : start + maxPauseWithWaiters)
      if (until <= now + roundOff || backendState.isClosed || mayHaveRoom()) break
      yield* caller.restore(signalWithin<void>(backendState, Math.min(until, listenAt) - now, (signal) => {
        if (wakeUps?.isDue === true || queue.parked !== parked || backendState.isClosed || mayHaveRoom()) signal()
        queue.onNudge(signal)
        return () => queue.onNudge(undefined)
      }))
    }
    wakeUps?.resetDelay()
    return mayHaveRoom() || wakeUps?.isDue === true
  }
)
