/** What an operator's requests share. An operator knows a job's key, but neither its schedule nor its options. */
import * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import { LockBackend } from "../../LockBackend.ts"
import type { HeldLease } from "../lock/holding/heldLease.ts"
import { unsupported } from "../lock/inspecting/inspectListBreak.ts"
import { OwnerIds } from "../lock/support/ownerId.ts"
import { SkipsContentionMetric } from "../lock/support/telemetry.ts"
import type { Restore } from "../lock/support/waitForCallback.ts"
import { acquireOn } from "../lock/taking/request.ts"
import { isPause, type JobSnapshot, runOf } from "./format.ts"
import type { CallError } from "./inspectAndBreak.ts"
import { type Job, jobOf } from "./options.ts"

/** An operator's request. */
export type Operation<A> = Effect.Effect<A, CallError, LockBackend>

/** The job `key`, with the default options. */
export const resolveJob = <I>(
  tag: Context.Key<I, LockBackend["Service"]>,
  key: string
): Effect.Effect<Job, CallError, I> =>
  Effect.withFiber((fiber) =>
    Effect.fromResult(jobOf(Context.getUnsafe(fiber.context, tag), fiber, key, { atMostFor: 1 }))
  )

/** Like `resolveJob`, but fails if the backend keeps no record of a job. `operation` names the request in that error. */
export const resolveRecordedJob = (key: string, operation: "list" | "break"): Operation<Job> =>
  Effect.filterOrFail(
    resolveJob(LockBackend, key),
    ({ canRecord }) => canRecord,
    ({ backendState }) => unsupported(backendState, operation, operation === "list" ? undefined : key, noRecords)
  )

/** Whether nothing shows that the key belongs to a scheduled job. */
export const isUnknown = ({ holder, record }: JobSnapshot): boolean =>
  record === undefined && runOf(holder) === undefined && !isPause(holder)

/**
 * Waits up to `wait` milliseconds for the job's lock, and takes it under an owner id that begins with `prefix`. Returns
 * `undefined` if the lock stays taken. Call this inside the `Effect.uninterruptibleMask` that supplied `restore`.
 */
export const acquireForOperator = (
  { key, lock }: Job,
  { prefix, wait }: { readonly prefix: string; readonly wait: number },
  restore: Restore
): Operation<HeldLease | undefined> =>
  Effect.withFiber((fiber) => {
    const options = { ...lock, wait, handOver: 0, awaitRelease: true }
    return acquireOn(LockBackend, key, options, { ifAvailable: false }, { fiber, restore })
  }).pipe(
    Effect.catchTag("LockContended", () => Effect.undefined),
    // The random part is shortened, to keep the owner id within the length that every backend allows.
    Effect.updateService(OwnerIds, (random) => () => prefix + random().slice(-24)),
    Effect.provideService(SkipsContentionMetric, true),
    Effect.withTracerEnabled(false)
  )

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const noRecords = "this backend keeps no record of a job: for that, it must be able to keep a lock closed and to break "
  + "it. On Kubernetes, and on a Cloud Storage endpoint that is not Google's, set the backend's option "
  + "expiry: \"serverDate\" (in a URL: expiry=serverDate)"
