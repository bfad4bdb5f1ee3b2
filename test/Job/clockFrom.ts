import { Clock, Effect } from "effect"
import { settableClock } from "../stress/torture/workerFaults.ts"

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
