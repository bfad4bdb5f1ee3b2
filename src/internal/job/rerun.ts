/**
 * An operator's wish to run a tick again. It is only written into the record: the job's machines find it there.
 */
import * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import type { LockBackend } from "../../LockBackend.ts"
import { recordKeyOf, recordOf, runOf } from "./format.ts"
import { type CallError, holderOf } from "./holder.ts"
import { jobOf } from "./options.ts"
import { Recorder } from "./record.ts"

/** `Job.rerun` on the backend of `tag`. */
export const rerunOn = <I>(
  tag: Context.Key<I, LockBackend["Service"]>,
  key: string
): Effect.Effect<"Requested" | "Running" | "NoTick", CallError, I> =>
  Effect.gen(function*() {
    const job = yield* Effect.withFiber((fiber) =>
      Effect.fromResult(jobOf(Context.getUnsafe(fiber.context, tag), fiber, key, { atMostFor: 1 }))
    )
    if (!job.canRecord) return "NoTick"
    const record = recordOf(yield* holderOf(job.backendState, recordKeyOf(key)))
    if (runOf(yield* holderOf(job.backendState, key))?.isClosed === false) return "Running"
    if (record === undefined || record.state === "since") return "NoTick"
    // It is refused only if a later tick has begun meanwhile.
    return (yield* new Recorder(tag, job).write({ state: "again", tick: record.tick, at: record.at }))
      ? "Requested"
      : "Running"
  })
