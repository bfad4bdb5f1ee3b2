/** Finds all jobs by their records, and judges their health without knowing their schedules. */
import * as Clock from "effect/Clock"
import type * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Equal from "effect/Equal"
import * as Semaphore from "effect/Semaphore"
import * as Stream from "effect/Stream"
import type { Holder } from "../../Holder.ts"
import { type HeldKey, LockBackend } from "../../LockBackend.ts"
import { invalid, type InvalidLockRequest, type LockBackendError } from "../../LockError.ts"
import { resolveDuration } from "../../LockOptions.ts"
import { invalidKey, jobRecordPrefix } from "../contract/names.ts"
import { refuseFields } from "../contract/optionWarnings.ts"
import type { BackendState } from "../lock/backendState.ts"
import { unsupported } from "../lock/inspecting/inspectListBreak.ts"
import { maxTakeOverDelay } from "./cooldown.ts"
import {
  isActiveRun,
  isPause,
  isRecordKey,
  isUnfinished,
  jobKeyOf,
  type JobSnapshot,
  lastSuccessOf,
  pauseEndOf,
  recordKeyOf,
  recordOf,
  runOf,
  type TickRecord
} from "./format.ts"
import { holderOf } from "./inspectAndBreak.ts"
import { type Operation, resolveRecordedJob } from "./operator.ts"
import { upToAYear } from "./options.ts"
import { lookAgain, type Progress, progressOf, readSnapshotOn, replacementTime } from "./status.ts"

/** One job of a list. If its key is not known, `key` is the key of its record. */
export interface ListedJob extends JobSnapshot {
  readonly key: string
  readonly progress: Progress | undefined
}

/** How a job is doing. */
export type Health = "ok" | "paused" | "failed" | "stale" | "missing"

/** The options of `Job.list`, before validation. */
interface ListOptions {
  readonly keys?: ReadonlyArray<string> | undefined
  readonly maxAge?: Duration.Input | undefined
}

/** Implements `Job.list`. */
export const listJobs = (options: ListOptions): Operation<ReadonlyArray<ListedJob & { readonly health: Health }>> =>
  Effect.gen(function*() {
    const error = refuseFields(options, optionNames) ?? invalidKeys(options.keys)
    if (error !== undefined) return yield* error
    const { keys, maxAge } = options
    const maxMillis = maxAge === undefined
      ? undefined
      : yield* Effect.fromResult(resolveDuration("maxAge", maxAge, { ...upToAYear, above: 0 }))
    const { backendState } = yield* resolveRecordedJob(jobRecordPrefix, "list")
    const oldestSuccess = maxMillis === undefined ? undefined : (yield* Clock.currentTimeMillis) - maxMillis

    const reader = new JobReader(backendState)
    const reads = keys === undefined ? yield* reader.findAll : [...new Set(keys)].map((key) => reader.readByKey(key))
    // The jobs wait side by side for their second looks. `JobReader` limits the requests.
    const jobs = yield* Effect.all(reads, { concurrency: "unbounded" })
    return jobs.toSorted((a, b) => a.key < b.key ? -1 : 1).map((job) => ({
      ...job,
      health: healthOf(job, oldestSuccess)
    }))
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const maxConcurrentReads = 32

const optionNames: ReadonlySet<string> = new Set(["keys", "maxAge"])

const invalidKeys = (keys: ListOptions["keys"]): InvalidLockRequest | undefined => {
  if (keys === undefined) return undefined
  if (!Array.isArray(keys)) return invalid("keys", keys, "an array of the jobs' keys")
  return Array.from(keys, (key) => invalidKey(key)).find((error) => error !== undefined)
}

/** Judges a job. It is stale if it has not succeeded since the time `oldestSuccess`. */
const healthOf = ({ holder, progress, record }: ListedJob, oldestSuccess: number | undefined): Health => {
  if (pauseEndOf(holder) !== undefined) return "paused"
  if (record === undefined) return isActiveRun(holder) ? "ok" : "missing"
  if (hasFailed(progress, record)) return "failed"
  if (oldestSuccess === undefined) return "ok"
  // A new job gets the same time for its first success, counted from its first start or its first tick.
  const isNew = progress === undefined || progress === "running"
  const success = lastSuccessOf(record) ?? (isNew ? record.tick : -Infinity)
  return success >= oldestSuccess ? "ok" : "stale"
}

const hasFailed = (progress: Progress | undefined, { at, succeededAt }: TickRecord): boolean =>
  // A request for a rerun keeps the time `at` of the result that it replaces. A failure counts until that rerun starts.
  progress === "requested"
    ? succeededAt !== at
    : progress === "failed" || progress === "givenUp" || progress === "cutShort"

/** A record, and the key of its job if that is known. */
interface Found {
  readonly record: TickRecord
  readonly key: string | undefined
}

/** The requests of one call of `listJobs`. */
class JobReader {
  private readonly backendState: BackendState
  private readonly requests = Semaphore.makeUnsafe(maxConcurrentReads)

  constructor(backendState: BackendState) {
    this.backendState = backendState
  }

  /** Returns a read for each job that has a record. */
  get findAll(): Operation<ReadonlyArray<Operation<ListedJob>>> {
    return Effect.gen({ self: this }, function*() {
      // A listing lacks the records that are just being replaced, so it is made twice.
      const first = yield* this.records
      const found = new Map([...first, ...yield* Effect.delay(this.records, replacementTime)])
      const hasUnnamed = [...found.values()].some(({ key }) => key === undefined)
      const keysOfLocks = hasUnnamed ? yield* this.keysOfLocks : undefined
      return [...found].map(([recordKey, { key: storedKey, record }]) => {
        const key = storedKey ?? keysOfLocks?.get(recordKey)
        return key === undefined ? this.readUnnamed(recordKey, record) : this.readListed(key, record)
      })
    })
  }

  readByKey(key: string): Operation<ListedJob> {
    const read = this.requests.withPermit(readSnapshotOn(LockBackend, key))
    return Effect.map(
      Effect.flatMap(read, (first) => lookAgain(first, read)),
      (snapshot) => ({ ...snapshot, key, progress: progressOf(snapshot) })
    )
  }

  /** Reads only the job's lock, unless that shows that the listed `record` may be out of date. */
  private readListed(key: string, record: TickRecord): Operation<ListedJob> {
    return Effect.flatMap(this.holderOf(key), (holder) => {
      const progress = progressOf({ holder, record })
      const mayHaveEnded = isUnfinished(record) && progress !== "running"
      return mayHaveEnded ? this.readByKey(key) : Effect.succeed({ holder, key, progress, record })
    })
  }

  /**
   * Judges a job whose lock can't be read, but was not held by a run in the listing. An unfinished run was cut short,
   * unless its end or its restart changes the record soon afterwards.
   */
  private readUnnamed(recordKey: string, listed: TickRecord): Operation<ListedJob> {
    return Effect.gen({ self: this }, function*() {
      const later = isUnfinished(listed)
        ? recordOf(yield* Effect.delay(this.holderOf(recordKey), maxTakeOverDelay))
        : listed
      const snapshot = { holder: undefined, record: later ?? listed }
      const isRunning = isUnfinished(snapshot.record) && !Equal.equals(later, listed)
      return { ...snapshot, key: recordKey, progress: isRunning ? "running" : progressOf(snapshot) }
    })
  }

  /** The stored records, by their own keys. */
  private get records(): Effect.Effect<ReadonlyMap<string, Found>, LockBackendError> {
    return Stream.runFold(this.list(jobRecordPrefix), () => new Map<string, Found>(), (found, { holders, key }) => {
      const record = isRecordKey(key) ? recordOf(holders[0]) : undefined
      return record === undefined ? found : found.set(key, { record, key: jobKeyOf(key, holders[0]!) })
    })
  }

  /**
   * The keys of the jobs that are running, in a cooldown or paused, by the keys of their records. Records of versions
   * up to 0.6 don't name their job, so only a listing of all locks finds these.
   */
  private get keysOfLocks(): Effect.Effect<ReadonlyMap<string, string>, LockBackendError> {
    return Stream.runFold(
      this.list(""),
      () => new Map<string, string>(),
      (keys, { holders: [holder], key }) => runOf(holder) || isPause(holder) ? keys.set(recordKeyOf(key), key) : keys
    )
  }

  private list(keyPrefix: string): Stream.Stream<HeldKey, LockBackendError> {
    const { backendState } = this
    const detail = "this backend can't list its jobs: name their keys"
    return backendState.backend.list?.(keyPrefix) ?? Stream.fail(unsupported(backendState, "list", undefined, detail))
  }

  private holderOf(key: string): Operation<Holder | undefined> {
    return this.requests.withPermit(holderOf(this.backendState, key))
  }
}
