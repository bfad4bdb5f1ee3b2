/**
 * What an operator asks of a job: how it is doing, and to run a tick again. That wish is only written into the record.
 * The job's machines find it there.
 */
import * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import { closed, type Holder } from "../../Holder.ts"
import type { LockBackend } from "../../LockBackend.ts"
import { isUnended, recordKeyOf, recordOf, runOf, type TickRecord } from "./format.ts"
import { type CallError, holderOf } from "./holder.ts"
import { type Job, jobOf } from "./options.ts"
import { readBeside, Recorder } from "./record.ts"

/** How far a tick has got. */
export type Progress = "running" | "succeeded" | "failed" | "cutShort" | "givenUp" | "requested" | "ended"

/** What the backend has of a job. */
export interface Stored {
  readonly record: TickRecord | undefined
  readonly holder: Holder | undefined
}

/** Reads the record and the lock of the job `key`. */
export const storedOn = <I>(
  tag: Context.Key<I, LockBackend["Service"]>,
  key: string
): Effect.Effect<Stored, CallError, I> =>
  Effect.gen(function*() {
    const { backendState } = yield* jobAt(tag, key)
    const read = Effect.map(holderOf(backendState, recordKeyOf(key)), recordOf)
    const record = yield* read
    const holder = yield* holderOf(backendState, key)
    // A run may have ended meanwhile, or was just replacing the record.
    if (record !== undefined && !isUnended(record)) return { holder, record }
    return { holder, record: (yield* readBeside(holder, read)) ?? record }
  })

/** The holder, unless the lock is only closed. */
export const runnerOf = ({ holder }: Stored): Holder | undefined =>
  holder?.rests === true || holder?.ownerId.startsWith(closed) ? undefined : holder

/** `undefined` if no tick has begun. The record of a run that goes on is the same as that of one that was cut short. */
export const progressOf = ({ holder, record }: Stored): Progress | undefined => {
  if (record === undefined || record.state === "since") return undefined
  if (record.state !== "open" && record.state !== "once") return progressByState[record.state]
  const run = runOf(holder)
  if (run?.tick !== record.tick) return "cutShort"
  return !run.isClosed ? "running" : record.state === "open" ? "ended" : "cutShort"
}

/** `Job.rerun` on the backend of `tag`. */
export const rerunOn = <I>(
  tag: Context.Key<I, LockBackend["Service"]>,
  key: string
): Effect.Effect<"Requested" | "Running" | "NoTick", CallError, I> =>
  Effect.gen(function*() {
    const job = yield* jobAt(tag, key)
    if (!job.canRecord) return "NoTick"
    const { holder, record } = yield* storedOn(tag, key)
    if (runOf(holder)?.isClosed === false) return "Running"
    if (record === undefined || record.state === "since") return "NoTick"
    // It is refused only if a later tick has begun meanwhile.
    return (yield* new Recorder(tag, job).write({ state: "again", tick: record.tick, at: record.at }))
      ? "Requested"
      : "Running"
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const progressByState = {
  again: "requested",
  done: "succeeded",
  failed: "failed",
  gaveup: "givenUp",
  over: "ended"
} as const

const jobAt = <I>(tag: Context.Key<I, LockBackend["Service"]>, key: string): Effect.Effect<Job, CallError, I> =>
  Effect.withFiber((fiber) =>
    Effect.fromResult(jobOf(Context.getUnsafe(fiber.context, tag), fiber, key, { atMostFor: 1 }))
  )
