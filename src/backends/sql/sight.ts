/**
 * What an attempt learns from a row about its reservation, and what that means for a plain lock.
 *
 * A reservation keeps a plain lock only once it was released. The end of a cooldown, or of a crashed holder's lease, is
 * no moment that a busy process could choose, and a job's tick may depend on it.
 */
import type { Held } from "../../LockBackend.ts"
import { reservedFor } from "../support/freePermits.ts"
import type { Row } from "./client.ts"
import { parseReservation, type Reservation } from "./partList.ts"
import { held, type Seen, textOf } from "./record.ts"

/** The row at one moment. */
export interface Sight {
  /** `undefined` if the lock has no row yet. */
  readonly seen: Seen | undefined
  /** Microseconds of the database's clock. */
  readonly now: number
  /** `undefined` unless it is in force. */
  readonly reservation: Reservation | undefined
}

/** A plain lock's refusal. It has a sight if the caller could reserve the lock. */
export interface Refusal extends Held {
  readonly sight?: Sight | undefined
}

/** From the columns `now` and `kept`. */
export const sightOf = (row: Row, seen: Seen | undefined): Sight => {
  const now = Number(textOf(row["now"]))
  const reservation = parseReservation(textOf(row["kept"]))
  // A time too far ahead was written before the clock was set back.
  const isInForce = reservation !== undefined && reservation.until > now
    && reservation.until <= now + 2 * reservedFor * 1000
  return { seen, now, reservation: isInForce ? reservation : undefined }
}

/** The same for the statements of plain locks, where `kept` is NULL if the table lacks that column. */
export const plainSightOf = (row: Row, seen: Seen | undefined): Sight | undefined =>
  row["kept"] === null ? undefined : sightOf(row, seen)

/** The refusal of a released lock that is reserved for another waiter. It has no holder to report. */
export const refusalIfReserved = (sight: Sight | undefined, owner: string): Refusal | undefined => {
  if (sight?.reservation === undefined || sight.reservation.owner === owner || sight.seen?.owner !== undefined) return
  return { ...held([], (sight.reservation.until - sight.now) / 1000), sight }
}
