/**
 * Parts of a lock: permits of a semaphore, and read locks. Several callers can each hold a part.
 */
import * as Schema from "effect/Schema"

/**
 * A share of a lock: `permits` out of a total of `limit` permits. A request without a part is exclusive, like 1 of 1.
 *
 * **Details**
 *
 * Callers may give different limits. A request is granted only if the held and the requested permits together are
 * within the caller's `limit` and every holder's `limit`. So an exclusive holder, whose limit is 1, is always alone.
 *
 * @category models
 */
export const Part = Schema.Struct({
  /** How many permits the part has. */
  permits: Schema.Int,
  /** The maximum number of permits that all holders together may have while this part is held. */
  limit: Schema.Int
})

/**
 * A part of a lock; see the schema of the same name.
 *
 * @category models
 */
export type Part = typeof Part.Type

/** The largest `limit` that a semaphore can have. */
export const maxPermits = 1_000_000

/** An exclusive lock, expressed as the only permit of a semaphore. */
export const whole: Part = { permits: 1, limit: 1 }

/** A read lock, expressed as one permit of a semaphore with the largest possible limit. */
export const reader: Part = { permits: 1, limit: maxPermits }

/** The placeholder owner id in a lock's record while the lock is held through permits or read locks. */
export const shared = "%shared"

/** The maximum number of permit holders or readers that `inspect` lists for one lock. */
export const maxInspected = 1000

/** Whether an untrusted value is a `Part` with valid `permits` and `limit`. */
export const isPart = (value: unknown): value is Part => {
  const { limit, permits } = (value ?? {}) as Part
  return Number.isInteger(permits) && Number.isInteger(limit) && permits >= 1 && permits <= limit &&
    limit <= maxPermits
}

/** Whether two callers ask for the same part, or both for the whole lock. */
export const isSamePart = (a: Part | undefined, b: Part | undefined): boolean =>
  a?.permits === b?.permits && a?.limit === b?.limit

/** Whether all these parts can be held at the same time. */
export const fitTogether = (parts: ReadonlyArray<Part>): boolean => {
  const taken = parts.reduce((sum, { permits }) => sum + permits, 0)
  return parts.every(({ limit }) => taken <= limit)
}

/** Whether a part stands for read locks, which are recognised by their limit of `maxPermits`. */
export const isReading = ({ limit }: Part): boolean => limit === maxPermits

/** A part as text: "2 of 5 permits", "3 readers". */
export const inWords = (part: Part): string =>
  isReading(part)
    ? `${part.permits} reader${part.permits === 1 ? "" : "s"}`
    : `${part.permits} of ${part.limit} permits`

/**
 * Summarises a semaphore's held permits as metadata, such as "3 of 5". If holders use different limits, each limit gets
 * its own total: "3 of 5, 1 of 10".
 */
export const summaryOf = (parts: Iterable<Part>): { readonly permits: string } => {
  const byLimit = new Map<number, number>()
  for (const { limit, permits } of parts) byLimit.set(limit, (byLimit.get(limit) ?? 0) + permits)
  return { permits: [...byLimit].sort(([a], [b]) => a - b).map(([limit, sum]) => `${sum} of ${limit}`).join(", ") }
}

/** Parses the output of `summaryOf` from stored metadata, which is untrusted. */
export const sumsOf = ({ permits = "" }: Readonly<Record<string, string>>): ReadonlyArray<Part> =>
  [...permits.slice(0, 200).matchAll(/(\d{1,7}) of (\d{1,7})/g)].map(([, sum, limit]) => ({
    permits: Number(sum),
    limit: Number(limit)
  }))
