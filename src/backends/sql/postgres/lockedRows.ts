/**
 * Keeps renewals that wait for a long transaction's row lock from using up all connections of the PostgreSQL pool.
 *
 * A renewal must wait for a locked row, or back-to-back transactions would never let it through. But if it takes the
 * pool's last free connection, it sets a `lock_timeout`. If that fires, the blocking transaction is remembered. Once
 * other keys need the pool, renewals fail at once rather than wait for that transaction on the last connection.
 *
 * A renewal that times out loses its place in line for the row, so repeated timeouts could starve it. Therefore at most
 * one renewal a minute is allowed to time out.
 */
import * as Effect from "effect/Effect"
import { monotonic } from "../../../Lease.ts"
import { type Failure, isLockTimeout } from "../errors.ts"
import { rowLockedError } from "../reasons.ts"

/**
 * An always-true SQL condition that sets `lock_timeout`, which limits the wait for each transaction that locks the row.
 */
export const withLockTimeout = "(SELECT set_config('lock_timeout', '2500ms', true) <> '')"

/** The renewals of one backend that wait for a locked row. */
export class LockedRows {
  private readonly connections: number
  private waiting = 0
  /**
   * The latest transaction that kept a row locked until a renewal timed out. `waitStartedAt` is when that renewal began
   * to wait. `blocksOtherKeys` becomes true when a request for another key needs the pool afterwards.
   */
  private longTransaction: { readonly id: string; readonly waitStartedAt: number; blocksOtherKeys: boolean } | undefined

  /** `connections` is how many statements can be in flight, if that is known. */
  constructor(connections: number | undefined) {
    this.connections = connections ?? Infinity
  }

  /**
   * Notes that another request needs the pool. From now on, no renewal may use the last free connection to wait for
   * `longTransaction`.
   */
  onOtherKey(): void {
    if (this.longTransaction !== undefined) this.longTransaction.blocksOtherKeys = true
  }

  /**
   * Sends a renewal whose row is locked by the transaction `locker`. Fails at once instead if `locker` has already made
   * a renewal time out, and this one would take the last free connection while other keys need it.
   */
  wait<A>(locker: string, send: (hasLockTimeout: boolean) => Effect.Effect<A, Failure>): Effect.Effect<A, Failure> {
    return Effect.acquireUseRelease(
      Effect.sync(() => ++this.waiting >= this.connections),
      (isLast) => isLast ? this.waitOnLastConnection(locker, send) : send(false),
      () => Effect.sync(() => this.waiting--)
    )
  }

  private waitOnLastConnection<A>(
    id: string,
    send: (hasLockTimeout: boolean) => Effect.Effect<A, Failure>
  ): Effect.Effect<A, Failure> {
    return Effect.flatMap(monotonic, (now) => {
      const { longTransaction } = this
      if (longTransaction?.id === id) return longTransaction.blocksOtherKeys ? Effect.fail(rowLockedError) : send(false)
      if (longTransaction !== undefined && now - longTransaction.waitStartedAt < 60_000) return send(false)
      return Effect.tapError(send(true), (failure) =>
        Effect.sync(() => {
          if (isLockTimeout(failure)) this.longTransaction = { id, waitStartedAt: now, blocksOtherKeys: false }
        }))
    })
  }
}
