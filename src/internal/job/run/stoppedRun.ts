/**
 * Lets an operator see a run that goes on although its lock was taken from it. The job's lock can't show that run,
 * because a stopped lease expires. So the run's instance holds a second lock until the work has ended.
 */
import * as Effect from "effect/Effect"
import * as Schedule from "effect/Schedule"
import type { Holder } from "../../../Holder.ts"
import { LockBackend } from "../../../LockBackend.ts"
import type { LockLost } from "../../../LockError.ts"
import { apartFromTransaction } from "../../common/transactions/lockInTransaction.ts"
import { CurrentLeaseContext } from "../../lock/guarding/leaseContext.ts"
import { IsRecord, IsStandingBy } from "../../lock/support/callerRoles.ts"
import { guardedLease } from "../../lock/taking/request.ts"
import { resolveJob } from "../operator/operator.ts"
import type { Job } from "../options.ts"
import { stoppedRunKeyOf } from "../storage/format.ts"
import { type CallError, holderOf } from "../storage/inspectAndBreak.ts"

/**
 * If the server has refused to renew a run's lease, as after an operator's stop, holds a second lock (the mark) that
 * shows operators that the run goes on. Interrupt this effect when the run's work has ended, which releases the mark.
 */
export const markIfRunOutlivesStop = (job: Job, { reason }: LockLost): Effect.Effect<void> => {
  if (!job.canRecord || (reason !== "Gone" && reason !== "Taken")) return Effect.void
  // Most runs stop during this delay, and never take the second lock. The delay is at most a quarter of the ttl, so
  // that a run that goes on has that lock well before the job's lease expires.
  return Effect.delay(holdMark(job), Math.min(1000, job.ttl / 4))
}

/** The instance whose stopped run is known to go on, if there is one. */
export const stoppedRunnerOf = ({ backendState, key }: Job): Effect.Effect<Holder | undefined, CallError> =>
  holderOf(backendState, stoppedRunKeyOf(key))

/** The mark has the default ttl, because the job's own can be hours, for which a killed process would seem to run. */
const holdMark = ({ backendState, key, lock: { metadata } }: Job): Effect.Effect<void> =>
  resolveJob(LockBackend, key).pipe(
    Effect.flatMap(({ lock }) => {
      const options = { ...lock, metadata, wait: "forever", awaitRelease: true } as const
      return guardedLease(LockBackend, Effect.never, stoppedRunKeyOf(key), options, { ifAvailable: false })
    }),
    Effect.retry(Schedule.spaced("10 seconds")),
    Effect.ignore,
    apartFromTransaction,
    // Under the run's lost lease, every lock call would fail.
    Effect.provideService(CurrentLeaseContext, undefined),
    Effect.provideService(LockBackend, backendState.backend),
    Effect.provideService(IsRecord, true),
    Effect.provideService(IsStandingBy, true),
    Effect.withTracerEnabled(false)
  )
