/**
 * Estimates DynamoDB's time from the `Date` header of its last response. DynamoDB does not timestamp items, so each
 * writer stores this estimate, and readers compute the item's age from it.
 */
import * as Effect from "effect/Effect"
import * as Lease from "../../../../Lease.ts"
import { stamp } from "../../../support/stamp.ts"

/** The timestamp that we wrote to the item `name`. `at` is our estimate of DynamoDB's time when the write was sent. */
export interface Estimate {
  readonly name: string
  readonly at: number
  readonly sentAt: Lease.Stamp
  /** When this estimate can be forgotten, on the monotonic clock. */
  readonly expiresAt: number
}

/** Estimates DynamoDB's current time from the `Date` headers of the responses that this backend has received. */
export interface ServiceClock {
  /** Runs a request, and remembers the date of its response. */
  readonly observeDate: <A extends { readonly date: number } | undefined, E>(
    self: Effect.Effect<A, E>
  ) => Effect.Effect<A, E>
  /** DynamoDB's time in milliseconds at the local time `now`, rounded up. */
  readonly estimateAt: (now: Lease.Stamp) => number
}

/** Makes a clock whose estimates are `NaN` until it has observed a response. */
export const make: Effect.Effect<ServiceClock> = Effect.map(stamp, (createdAt) => {
  let last = { date: NaN, sentAt: createdAt }
  const observeDate = <A extends { readonly date: number } | undefined, E>(self: Effect.Effect<A, E>) =>
    Effect.flatMap(stamp, (sentAt) => {
      const lastBeforeRequest = last
      return Effect.map(self, (answer) => {
        // A response that arrives out of order must not move the estimate of DynamoDB's time backwards.
        if (answer !== undefined && (last === lastBeforeRequest || answer.date >= last.date)) {
          last = { date: answer.date, sentAt }
        }
        return answer
      })
    })
  // Add a second, because the `Date` header is rounded down. A lease stamped with too early a time would expire early.
  const estimateAt = (now: Lease.Stamp) => Math.ceil(last.date + 1000 + Lease.elapsedForTrust(last.sentAt, now))
  return { estimateAt, observeDate }
})

/**
 * Whether we underestimated DynamoDB's time, judging by the `date` of a later response. That can happen if this
 * machine's clocks were paused.
 */
export const isTooEarly = ({ at, sentAt }: Estimate, date: number, now: Lease.Stamp): boolean =>
  date > at + Lease.elapsedForTrust(sentAt, now)
