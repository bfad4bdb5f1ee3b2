/** Medians and their spread. */

export interface Measure {
  readonly median: number
  readonly p10: number
  readonly p90: number
  /** The number of values. */
  readonly n: number
}

/** The value below which a share `p` of the sorted values lies, with linear interpolation. */
export const quantile = (sorted: ArrayLike<number>, p: number): number => {
  if (sorted.length === 0) return Number.NaN
  const location = (sorted.length - 1) * p
  const low = Math.floor(location)
  const below = sorted[low] ?? Number.NaN
  const above = sorted[Math.min(low + 1, sorted.length - 1)] ?? Number.NaN
  // Not below + (above - below) * …, which is NaN for two infinite waits.
  return location === low || below === above ? below : below + (above - below) * (location - low)
}

export const sorted = (values: Iterable<number>): Float64Array => Float64Array.from(values).sort()

export const sum = (values: ReadonlyArray<number>): number => values.reduce((total, value) => total + value, 0)

/** Undefined if there is nothing to measure. */
export const measure = (values: Iterable<number>): Measure | undefined => {
  const all = sorted(values)
  if (all.length === 0) return undefined
  return { median: quantile(all, 0.5), p10: quantile(all, 0.1), p90: quantile(all, 0.9), n: all.length }
}

/** A single value without a spread. */
export const exactly = (value: number): Measure => ({ median: value, p10: value, p90: value, n: 1 })
