/** Clocks whose wall time is wrong, as on another machine. Their monotonic time stays as it is. */
import { Clock, Effect } from "effect"

/** A clock whose wall time can be set, by an offset in milliseconds. */
export const settableClock = (
  real: Clock.Clock
): { readonly clock: Clock.Clock; readonly set: (millis: number) => void } => {
  let offset = 0
  const millis = () => real.currentTimeMillisUnsafe() + offset
  const nanos = () => real.currentTimeNanosUnsafe() + BigInt(offset) * 1_000_000n
  return {
    set: (by) => {
      offset = Math.round(by)
    },
    clock: {
      currentTimeMillisUnsafe: millis,
      currentTimeMillis: Effect.sync(millis),
      currentTimeNanosUnsafe: nanos,
      currentTimeNanos: Effect.sync(nanos),
      monotonicTimeNanosUnsafe: () => real.monotonicTimeNanosUnsafe(),
      monotonicTimeNanos: real.monotonicTimeNanos,
      sleep: (duration) => real.sleep(duration)
    }
  }
}

/** A clock whose wall time and monotonic time jump at each `stall` while no timer fires, as in a blocked process. */
export const stallingClock = Effect.map(Clock.Clock, (real) => {
  let ahead = 0
  const clock: Clock.Clock = Object.assign(Object.create(real), {
    currentTimeMillisUnsafe: () => real.currentTimeMillisUnsafe() + ahead,
    monotonicTimeNanosUnsafe: () => real.monotonicTimeNanosUnsafe() + BigInt(ahead) * 1_000_000n
  })
  return {
    onClock: Effect.provideService(Clock.Clock, clock),
    stall: (millis: number) => Effect.sync(() => void (ahead += millis))
  }
})

/** Runs an effect with the wall clock so many milliseconds ahead. */
export const withClockAhead = (millis: number) => <A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> =>
  Effect.clockWith((real) => {
    const { clock, set } = settableClock(real)
    set(millis)
    return Effect.provideService(self, Clock.Clock, clock)
  })

/**
 * A real clock whose wall time is `time` until the first sleep, and runs from there. A job has found its next tick before
 * it sleeps, so a slow start can't make it miss a tick that is just after `time`.
 */
export const clockFrom = (time: number): Effect.Effect<Clock.Clock> =>
  Effect.map(Clock.Clock, (real) => {
    const { clock, set } = settableClock(real)
    let isRunning = false
    const millis = () => isRunning ? clock.currentTimeMillisUnsafe() : time
    const nanos = () => isRunning ? clock.currentTimeNanosUnsafe() : BigInt(time) * 1_000_000n
    return {
      ...clock,
      currentTimeMillisUnsafe: millis,
      currentTimeMillis: Effect.sync(millis),
      currentTimeNanosUnsafe: nanos,
      currentTimeNanos: Effect.sync(nanos),
      sleep: (duration) => {
        if (!isRunning) set(time - real.currentTimeMillisUnsafe())
        isRunning = true
        return real.sleep(duration)
      }
    }
  })
