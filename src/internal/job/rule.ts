/**
 * The one rule for every tick, applied at the tick, when a machine starts and when it wakes:
 *
 * A machine runs a tick if it holds the job's lock, the job's record does not say that the tick is over, and it has
 * evidence that the tick is still owed.
 *
 * | The record         | The lock                        | What a machine does                            |
 * |--------------------|---------------------------------|------------------------------------------------|
 * | the tick is over   |                                 | nothing                                        |
 * | anything else      | a run                           | stands by                                      |
 * | anything else      | this tick's cooldown            | records the end                                |
 * | anything else      | an earlier tick's soft cooldown | opens it                                       |
 * | anything else      | a firm cooldown                 | nothing                                        |
 * | anything else      | another holder                  | stands by, unless that stands in for the run   |
 * | open, three starts | free                            | gives up                                       |
 * | anything else      | free                            | runs if the tick is owed, and otherwise warns  |
 */
import { isOver, type Run, says, type TickRecord } from "./format.ts"
import type { Job } from "./options.ts"
import { hasStandbys, isTooLateForCooldown, shortCooldown, type Timing } from "./withoutRecord.ts"

/** What one machine knows about one tick. Times are milliseconds. */
export interface Facts {
  readonly job: Job
  readonly timing: Timing
  readonly now: number
  readonly record: TickRecord | undefined
  /** This machine was waiting for the tick when it came. */
  readonly wasUp: boolean
  /** For how much longer it may trust that the tick is not over: it was on time, or has seen a run. Else negative. */
  readonly trustLeft: number
  /** The last run of this tick that it has seen. */
  readonly seenRun: Run | undefined
  /** The starts of this tick that ended in a crash or a lost lock. */
  readonly starts: number
}

/** The job's lock. It also counts as free if this machine has just got it. A refusal may leave the holder unnamed. */
export type LockState = "free" | "unnamed" | "other" | Run & { readonly left: number }

/** What a machine does next. */
export type Step = "nothing" | "standBy" | "recordEnd" | "awaitCooldown" | "openCooldown" | "giveUp" | "run" | "warn"

/** How often a tick is started, over all machines, if each start ends in a crash or a lost lock. */
export const maxStarts = 3

/** The rule. */
export const decide = (facts: Facts, lock: LockState): Step => {
  const { job, record, starts, timing } = facts
  if (isOver(record, timing.due)) return "nothing"
  if (lock === "free") return starts >= maxStarts ? "giveUp" : isOwed(facts) ? "run" : "warn"
  if (lock === "other") return behindOther(facts)
  if (lock !== "unnamed" && lock.tick > timing.due) return "nothing"
  if (lock !== "unnamed" && lock.isClosed) return inCooldown(facts, lock)
  return hasStandbys(job, timing) ? "standBy" : "nothing"
}

/** Whether there is evidence that no run of this tick has finished, given a record that does not say so. */
export const isOwed = ({ job, now, record, seenRun, timing, trustLeft, wasUp }: Facts): boolean => {
  const { atLeastFor, due, next } = timing
  if (says(record, "again", due)) return true
  // Without a cooldown, every machine may run the tick.
  if (atLeastFor === 0 && wasUp) return true

  // What this machine has seen. A run without a record shows its end only by a cooldown.
  const isOpen = says(record, "open", due)
  const isUnrecorded = seenRun !== undefined && seenRun.kind === undefined
  const needsNoCooldown = seenRun === undefined ? wasUp : isOpen && !isUnrecorded
  if (!needsNoCooldown && isTooLateForCooldown(job, timing, now)) return false
  if (trustLeft >= 0) return true

  // What the record says.
  if (record === undefined || isUnrecorded) return false
  if (isOpen && now - record.at <= atLeastFor / 4) return true
  return (isOpen || (record.tick < due && now < next)) && now - due <= job.catchUp
}

/** Whether a cooldown may be opened: it was not asked for, and the record stops its tick in its place. */
export const mayOpen = ({ kind, tick }: Run, record: TickRecord | undefined): boolean =>
  (kind === "soft" && isOver(record, tick)) || says(record, "again", tick)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const inCooldown = (facts: Facts, cooldown: Run & { readonly left: number }): Step => {
  const { record, timing: { due }, trustLeft } = facts
  if (cooldown.tick === due) return says(record, "again", due) ? "openCooldown" : "recordEnd"
  if (cooldown.kind === "firm") return "nothing"
  if (!isOwed(facts)) return "warn"
  // It may only seem too long, because the clock of its machine is behind.
  const canWait = cooldown.left <= trustLeft / 2
  if (!mayOpen(cooldown, record)) return canWait ? "awaitCooldown" : "warn"
  return canWait && cooldown.left <= shortCooldown ? "awaitCooldown" : "openCooldown"
}

/** Without `catchUp`, a caller that has the lock at the tick stands in for the run. One that comes later never does. */
const behindOther = (facts: Facts): Step => {
  const { job, now, record, timing, wasUp } = facts
  if (wasUp && job.catchUp === 0 && !says(record, "open", timing.due)) return "nothing"
  return hasStandbys(job, timing) && isOwed(facts) && now < timing.next ? "standBy" : "warn"
}
