/** Stops a job's loop, and decides how long the code that stops it waits. */
import * as Clock from "effect/Clock"
import * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import * as Fiber from "effect/Fiber"
import type { LockBackend } from "../../../LockBackend.ts"
import { BackendState } from "../../lock/backendState.ts"
import { awaitUnless, isInLostWork } from "../../lock/holding/innerRelease.ts"
import { PartitionContext } from "../run/grace.ts"
import { JobState } from "../state.ts"

/**
 * Runs `ticks`. An interruption runs `first` at once, although `ticks` may go on for a run's grace period.
 *
 * In an outage, the loop's last requests take seconds to fail. So if a lock around the job has expired, the stop waits
 * only for the run, or the finalizers behind it would run after that lock's next holder has started.
 */
export const untilStopped = <I, A, E, R>(
  tag: Context.Key<I, LockBackend["Service"]>,
  key: string,
  ticks: Effect.Effect<A, E, R>,
  first: Effect.Effect<void>
): Effect.Effect<A, E, I | R> =>
  Effect.withFiber<A, E, I | R>((fiber) => {
    const client = BackendState.of(Context.getUnsafe(fiber.context, tag), "acquire")
    if (!(client instanceof BackendState)) return ticks
    const timer = client.timerOf(fiber, fiber.getRef(Clock.Clock))
    const context = fiber.getRef(PartitionContext) ?? fiber.context
    const call = { client, timer, context, since: timer.now().monotonic }
    const mayLeave = (): boolean =>
      isInLostWork(call, ({ reason }) => reason === "Expired") &&
      !JobState.of(client).runs.values().some((run) => run.key === key)
    return Effect.uninterruptibleMask((restore) =>
      Effect.flatMap(
        Effect.forkDetach(ticks, { startImmediately: true }),
        (loop) =>
          Effect.onInterrupt(restore(Fiber.join(loop)), ([by]) =>
            first.pipe(
              // Forward the interrupting fiber's id, so that the job can tell whether its own run has stopped it.
              Effect.andThen(Effect.forkDetach(Fiber.interruptAs(loop, by), { startImmediately: true })),
              Effect.flatMap((stop) => awaitUnless(client, stop, mayLeave))
            ))
      )
    )
  })
