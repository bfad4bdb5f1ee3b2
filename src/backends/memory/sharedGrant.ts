/**
 * The state of a memory lock while callers hold permits or read locks on it.
 */
import { type Part, shared, summaryOf } from "../../internal/common/contract/parts.ts"
import { type Tally, tallyOf } from "../support/fairness/reservationRule.ts"
import type { Grant } from "./store.ts"

/** The permits or read lock of one holder. */
export interface HeldPart extends Grant {
  readonly part: Part
}

/** All holders of a key's permits or read locks, as one `Grant`. It keeps totals to avoid looping over the holders. */
export class SharedGrant implements Grant {
  readonly ownerId = shared
  readonly handle = ""
  readonly draining = false
  readonly since: number
  readonly parts = new Map<string, HeldPart>()
  token = 0
  /** Bounds on the holders' leases: none expires after `expiresAt`, and none before `soonest`. */
  expiresAt = -Infinity
  soonest = Infinity
  private readonly byLimit = new Map<number, number>()

  constructor(first: HeldPart) {
    this.since = first.since
    this.add(first)
  }

  get metadata(): Readonly<Record<string, string>> {
    return summaryOf(this.sums)
  }

  get tally(): Tally {
    return tallyOf(this.sums)
  }

  get sums(): ReadonlyArray<Part> {
    return [...this.byLimit].map(([limit, permits]) => ({ limit, permits }))
  }

  add(held: HeldPart): void {
    this.parts.set(held.ownerId, held)
    this.count(held.part, 1)
    this.token = held.token
    this.expiresAt = Math.max(this.expiresAt, held.expiresAt)
    this.soonest = Math.min(this.soonest, held.expiresAt)
  }

  extend(held: HeldPart, until: number): void {
    held.expiresAt = Math.max(held.expiresAt, until)
    this.expiresAt = Math.max(this.expiresAt, until)
  }

  remove(ownerId: string): void {
    this.count(this.parts.get(ownerId)!.part, -1)
    this.parts.delete(ownerId)
  }

  /** Removes the holders whose leases have expired. If none remains, this shared grant has expired too. */
  expire(now: number): void {
    if (now < this.soonest) return
    this.expiresAt = -Infinity
    this.soonest = Infinity
    for (const { expiresAt, ownerId } of this.parts.values()) {
      if (expiresAt <= now) {
        this.remove(ownerId)
        continue
      }
      this.expiresAt = Math.max(this.expiresAt, expiresAt)
      this.soonest = Math.min(this.soonest, expiresAt)
    }
  }

  private count({ limit, permits }: Part, sign: 1 | -1): void {
    const sum = (this.byLimit.get(limit) ?? 0) + sign * permits
    if (sum === 0) this.byLimit.delete(limit)
    else this.byLimit.set(limit, sum)
  }
}
