/**
 * Reads and replaces a job's record. The record is a closed lock, so it outlives processes, expires by itself, and
 * needs nothing of a backend but `closes` and `break`.
 *
 * Replacing it is not atomic: a crash halfway leaves none. So no record must never mean that a tick is owed.
 */
import * as Clock from "effect/Clock"
import type * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import * as Equal from "effect/Equal"
import * as Exit from "effect/Exit"
import { identity } from "effect/Function"
import * as Option from "effect/Option"
import { closed, format, type Holder } from "../../Holder.ts"
import type { LockBackend } from "../../LockBackend.ts"
import { backendError, Misconfigured, Throttled } from "../../LockError.ts"
import { isOutage } from "../lock/sending/outage.ts"
import { retryThroughOutage } from "../lock/sending/retryThroughOutage.ts"
import { OwnerIds } from "../lock/support/ownerId.ts"
import { IsOneOfSeveral, IsStandingBy } from "../lock/support/telemetry.ts"
import { acquireOn } from "../lock/taking/request.ts"
import { forOthers, isOver, recordId, recordKeyOf, recordOf, says, type TickRecord } from "./format.ts"
import { breakNow, type CallError, holderOf, leftOf } from "./holder.ts"
import type { Job } from "./options.ts"

/** A record to write. It is kept at least until `keepUntil`, in wall-clock milliseconds. */
export interface Entry extends Pick<TickRecord, "state" | "tick"> {
  readonly upTo?: number
  readonly starts?: number
  readonly at?: number
  readonly keepUntil?: number
}

/** One machine's access to the record of one job. */
export class Recorder<I> {
  /** The record that this machine has read or written last. */
  latest: TickRecord | undefined
  private readonly tag: Context.Key<I, LockBackend["Service"]>
  private readonly job: Job
  private readonly key: string
  /** What the last read has found. It saves the next write a request, and can only make that try again. */
  private found: { readonly holder: Holder | undefined } | undefined
  /** The end of a run that an outage has kept out of the record. Without it this machine would repeat its own run. */
  private unwritten: Entry | undefined
  private written: TickRecord | undefined
  private hasWarned = false

  constructor(tag: Context.Key<I, LockBackend["Service"]>, job: Job) {
    this.tag = tag
    this.job = job
    this.key = recordKeyOf(job.key)
  }

  /** The backend's record lacks the end of a run. The next read tries to write it. */
  get isBehind(): boolean {
    return this.unwritten !== undefined
  }

  /** The record. Fails only in an outage: one that may not be read counts as none. */
  get read(): Effect.Effect<TickRecord | undefined, CallError, I> {
    return Effect.gen({ self: this }, function*() {
      if (this.unwritten !== undefined) yield* this.writeOrWarn(this.unwritten)
      const holder = yield* this.retried(holderOf(this.job.backendState, this.key), readBudget)
      const now = yield* Clock.currentTimeMillis
      this.found = { holder }
      return this.latest = this.unwritten === undefined ? trusted(holder, now) : stamped(this.unwritten, now)
    }).pipe(Effect.catchIf((error) => !isOutage(error), () => Effect.undefined))
  }

  /** Replaces the record, unless that knows more. Returns whether it has. */
  write(entry: Entry): Effect.Effect<boolean, CallError, I> {
    return this.retried(this.replace(entry), writeBudget).pipe(
      Effect.tap(() => Effect.sync(() => this.hasWarned = false)),
      // It is neither contention nor a caller's waiting time.
      Effect.provideService(IsOneOfSeveral, true),
      Effect.provideService(IsStandingBy, true),
      Effect.uninterruptible
    )
  }

  /** The same, where the job goes on without it. The end of a run is written later, when the backend is back. */
  writeOrWarn(entry: Entry): Effect.Effect<void, never, I> {
    return Effect.matchEffect(this.write(entry), {
      onSuccess: () => Effect.sync(() => this.unwritten = undefined),
      onFailure: (error) => {
        this.unwritten = isOutage(error) && isOver(stamped(entry, 0), entry.tick) ? entry : undefined
        return this.warn(error)
      }
    })
  }

  /** Writes the record that was just read anew, if it would soon expire. The ticks of a job may be further apart. */
  get prolong(): Effect.Effect<void, never, I> {
    const { found, latest } = this
    const isSettled = latest !== undefined && latest.state !== "open" && latest.state !== "again"
    return isSettled && isEnding(found?.holder) ? this.writeOrWarn(latest) : Effect.void
  }

  /** Logs a failed write, once until the next success. */
  warn({ message }: CallError): Effect.Effect<void> {
    if (this.hasWarned) return Effect.void
    this.hasWarned = true
    const { log, name } = this.job
    return log("Warning", `job ${name} could not write its record, and runs without one for now: ${message}`)
  }

  private replace(entry: Entry): Effect.Effect<boolean, CallError, I> {
    return Effect.gen({ self: this }, function*() {
      const { job: { catchUp, backendState }, key } = this
      const refusal = (reason: Misconfigured | Throttled) =>
        backendError(backendState.backend.name, "acquire", key, reason)
      for (let round = 0; round < maxRounds; round++) {
        const { found } = this
        this.found = undefined
        const holder = found === undefined ? yield* holderOf(backendState, key) : found.holder
        const now = yield* Clock.currentTimeMillis
        const record = stamped(entry, now)
        if (holder !== undefined && recordOf(holder) === undefined) {
          const detail = `this key is reserved for the record of a job, but is held by ${format(holder)}`
          return yield* refusal(new Misconfigured({ detail, outcome: "none" }))
        }
        const isCopy = Equal.equals(record, recordOf(holder)) && isEnding(holder)
        if (!isCopy && !replaces(record, trusted(holder, now), this.written)) return false
        if (holder !== undefined) yield* breakNow(backendState, key, holder)
        // Another schedule on this key may need the record for longer.
        const life = catchUp > 0 ? maxLife : Math.max(minLife, (entry.keepUntil ?? 0) - now, leftOf(holder) ?? 0)
        if (yield* this.create(record, Math.min(life, maxLife))) return true
      }
      return yield* refusal(new Throttled({ detail: "others keep replacing the record", retryAfter: Option.none() }))
    })
  }

  private create(record: TickRecord, life: number): Effect.Effect<boolean, CallError, I> {
    const options = { metadata: false, handOver: 0, awaitRelease: true } as const
    return Effect.withFiber((fiber) => acquireOn(this.tag, fiber, this.key, options, true, undefined, identity)).pipe(
      Effect.updateService(OwnerIds, (random) => () => recordId(record, random())),
      Effect.catchTag("LockContended", () => Effect.undefined),
      Effect.flatMap((lease) => {
        if (lease === undefined) return Effect.succeed(false)
        this.latest = this.written = record
        lease.cooldown = () => life
        return Effect.as(lease.endWith(Exit.void), true)
      })
    )
  }

  private retried<A, R>(call: Effect.Effect<A, CallError, R>, most: number): Effect.Effect<A, CallError, R> {
    const { job } = this
    return retryThroughOutage(call, { ...job, outageBudget: Math.min(job.outageBudget, most) }, identity, true)
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

// Milliseconds.
const hour = 60 * 60 * 1000
const minLife = 24 * hour
/** Memcached keeps nothing for more than 30 days. */
const maxLife = 29 * 24 * hour
/** With `catchUp`, it must outlast the longest one. */
const minLeft = 8 * 24 * hour
/** A record that is further ahead was written by a wrong clock, and must not stop the job until then. */
const maxAhead = hour
/** The outage budgets of one read, and of one write, which a shutdown waits for. */
const readBudget = 1000
const writeBudget = 5000

const maxRounds = 8

const stamped = ({ at, starts = 0, state, tick, upTo = tick }: Entry, now: number): TickRecord => ({
  state,
  tick,
  upTo,
  starts,
  at: at ?? Math.floor(now)
})

const isEnding = (holder: Holder | undefined): boolean =>
  holder?.ownerId.startsWith(closed) === true && (leftOf(holder) ?? Infinity) < minLeft

const trusted = (holder: Holder | undefined, now: number): TickRecord | undefined => {
  const record = recordOf(holder)
  return record !== undefined && record.upTo <= now + maxAhead ? record : undefined
}

/**
 * A writer may have been frozen since it had the lock. So a record goes only forward, except at an operator's wish, and
 * a machine takes back no start but its `own`.
 */
const replaces = (next: TickRecord, found: TickRecord | undefined, own: TickRecord | undefined): boolean => {
  if (found === undefined) return true
  if (next.state === "since") return false
  if (next.state === "again") return found.tick === next.tick && found.state !== "since"
  if (found.state === "again") return next.state !== "over" && next.tick >= found.tick
  if (next.state === "open" && says(found, "open", next.tick)) {
    return next.starts >= found.starts || found.at === own?.at
  }
  const isResult = found.state === "once" && found.tick === next.tick && ["done", "failed"].includes(next.state)
  return isResult || !isOver(forOthers(found), next.tick)
}
