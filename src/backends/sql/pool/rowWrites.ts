/**
 * Keeps the requests for one locked row from taking every connection, which would make calls on other keys time out.
 *
 * A renewal or a release must wait for its row in the database, because a poll never finds a row free that passes
 * straight from one transaction to the next. So the writes of a key may wait there on all connections but one. A further
 * write waits in this process, until the one ahead has ended or is overdue. A brief check then tells a locked row from a
 * silent connection. If the row is locked, requests for its key are refused. While overdue writes leave only one
 * connection free, the writes of other keys also make that check first, unless they renew a lease.
 *
 * A refused request has sent no write, and the core retries it. Behind back-to-back transactions, other writes could
 * come first each time, and a renewal would starve. So while overdue writes get through to a row, its renewals may wait
 * there on the last connection too.
 */
import * as Deferred from "effect/Deferred"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Option from "effect/Option"
import { monotonic, monotonicOf } from "../../../Lease.ts"
import { type Failure, isLockTimeout } from "../errors.ts"
import { lockWait, type PlainOperations } from "../operations.ts"
import { rowLockedError } from "../reasons.ts"

/** The writes of one backend that are in flight, and may be waiting for their rows. */
export class RowWrites {
  private readonly rows = new Map<string, Row>()
  /**
   * For each key, the time at which an overdue write last succeeded. Such a success shows that the row passes from one
   * transaction to the next, so a renewal may wait for it. The map keeps only the latest keys, one per connection.
   */
  private readonly lateSuccesses = new Map<string, number>()
  private readonly maxPerRow: number
  private readonly awaitUnlockedRow: PlainOperations["awaitUnlockedRow"]

  /** `connections` is how many statements can be in flight, if that is known. A single one can't be kept free. */
  constructor(connections: number | undefined, awaitUnlockedRow: PlainOperations["awaitUnlockedRow"]) {
    this.maxPerRow = connections === undefined || connections === 1 ? Infinity : connections - 1
    this.awaitUnlockedRow = awaitUnlockedRow
  }

  /** Runs a write that waits for a locked row. Fails instead if it would do so on the last free connection. */
  send<A>(request: Request, write: Effect.Effect<A, Failure>): Effect.Effect<A, Failure> {
    if (this.maxPerRow === Infinity) return write
    return Effect.flatMap(monotonic, (now) => {
      const sent = this.sendWhenRoom(request, write)
      const checksFirst = this.fullRow(request.key) === undefined && this.isCrowded(now - patienceOf(request))
      return checksFirst ? Effect.andThen(this.awaitUnlockedRow(request.key, lockWait(request.budget)), sent) : sent
    })
  }

  /**
   * Like `send`, but ignores the writes of other keys, because a lease must not depend on their transactions. If an
   * overdue write to the same row has succeeded within the renewal's timeout, the renewal may use the last connection.
   */
  sendRenewal<A>(request: Request, write: Effect.Effect<A, Failure>): Effect.Effect<A, Failure> {
    if (this.maxPerRow === Infinity) return write
    return Effect.flatMap(monotonic, (now) => {
      const lateSuccess = this.lateSuccesses.get(request.key) ?? -Infinity
      const writesGetThrough = now < lateSuccess + Duration.toMillis(request.budget)
      return writesGetThrough ? this.counted(request, write) : this.sendWhenRoom(request, write)
    })
  }

  /** Whether overdue writes are waiting for this row, so that an attempt would wait on the last free connection. */
  isBlocked(request: Request): Effect.Effect<boolean, Failure> {
    const row = this.fullRow(request.key)
    if (row === undefined) return notBlocked
    return Effect.flatMap(
      monotonic,
      (now) => now >= row.since + patienceOf(request) ? this.isLocked(row, request) : notBlocked
    )
  }

  private sendWhenRoom<A>(request: Request, write: Effect.Effect<A, Failure>): Effect.Effect<A, Failure> {
    return Effect.suspend(() => {
      const sent = this.counted(request, write)
      return this.fullRow(request.key) === undefined ? sent : Effect.andThen(this.awaitRoom(request), sent)
    })
  }

  private fullRow(key: string): Row | undefined {
    const row = this.rows.get(key)
    return row !== undefined && row.writes >= this.maxPerRow ? row : undefined
  }

  /**
   * Whether writes that were sent before `time` still occupy all connections but one. To stay cheap, the search stops at
   * the first row with a newer write. It can miss an overdue write, because `rows` is in order of first writes.
   */
  private isCrowded(time: number): boolean {
    let overdue = 0
    for (const { since, writes } of this.rows.values()) {
      if (since > time) return false
      if ((overdue += writes) >= this.maxPerRow) return true
    }
    return false
  }

  private counted<A>(request: Request, write: Effect.Effect<A, Failure>): Effect.Effect<A, Failure> {
    const { key } = request
    return Effect.acquireUseRelease(
      Effect.clockWith((clock) => {
        const row = this.rows.getOrInsertComputed(key, newRow)
        row.writes++
        row.since = monotonicOf(clock)
        return Effect.succeed({ row, clock, overdueAt: row.since + patienceOf(request) })
      }),
      () => write,
      ({ clock, overdueAt, row }, exit) => {
        const now = monotonicOf(clock)
        if (now >= overdueAt && Exit.isSuccess(exit)) this.recordLateSuccess(key, now)
        const { hasRoom } = row
        if (--row.writes === 0) this.rows.delete(key)
        row.lockedAt = -Infinity
        row.hasRoom = undefined
        return hasRoom === undefined ? Effect.void : Deferred.succeed(hasRoom, undefined)
      }
    )
  }

  private recordLateSuccess(key: string, now: number): void {
    const { lateSuccesses } = this
    lateSuccesses.delete(key)
    if (lateSuccesses.size > this.maxPerRow) lateSuccesses.delete(lateSuccesses.keys().next().value!)
    lateSuccesses.set(key, now)
  }

  private awaitRoom(request: Request, deadline = Infinity): Effect.Effect<void, Failure> {
    return Effect.flatMap(monotonic, (now) => {
      const row = this.fullRow(request.key)
      if (row === undefined) return Effect.void
      const until = Math.min(deadline, row.since + patienceOf(request))
      const failIfLocked = Effect.flatMap(
        this.isLocked(row, request),
        (isLocked) => isLocked ? Effect.fail(rowLockedError) : Effect.void
      )
      return now >= until ? failIfLocked : Effect.flatMap(
        Effect.timeoutOption(Deferred.await(row.hasRoom ??= Deferred.makeUnsafe()), until - now),
        (ended) => Option.isSome(ended) ? this.awaitRoom(request, until) : failIfLocked
      )
    })
  }

  // The result of a check is trusted only for a while, because the write ahead may never end on a silent connection.
  private isLocked(row: Row, request: Request): Effect.Effect<boolean, Failure> {
    return Effect.flatMap(monotonic, (now) => {
      if (now < row.lockedAt + patienceOf(request)) return Effect.succeed(true)
      return Effect.catchIf(
        Effect.as(this.awaitUnlockedRow(request.key, lockWait(request.budget)), false),
        (failure: Failure) => failure === rowLockedError || isLockTimeout(failure),
        () =>
          Effect.map(monotonic, (lockedAt) => {
            row.lockedAt = lockedAt
            return true
          })
      )
    })
  }
}

interface Request {
  readonly key: string
  readonly budget: Duration.Duration
}

/** A row with writes in flight. */
interface Row {
  writes: number
  /** When the latest of them was sent, in monotonic milliseconds. */
  since: number
  /** When a check last found the row locked, unless a write has ended since. */
  lockedAt: number
  /** Wakes the requests that wait in `awaitRoom`, as soon as one of this row's writes ends. */
  hasRoom: Deferred.Deferred<void> | undefined
}

const newRow = (): Row => ({ writes: 0, since: 0, lockedAt: -Infinity, hasRoom: undefined })

/** After how many milliseconds the write ahead of a request is overdue. */
const patienceOf = ({ budget }: Request): number => Duration.toMillis(budget) / 3

const notBlocked = Effect.succeed(false)
