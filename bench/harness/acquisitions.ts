/** Judges a lock by the turns of many callers: exclusion, who was served, order and speed. */
import { quantile, sorted } from "./statistics.ts"

/** One acquisition, in milliseconds on the monotonic clock that the machine's processes share. */
export interface Acquisition {
  readonly waiter: number
  readonly requestedAt: number
  /** Infinite if it never got the lock. */
  readonly granted: number
  /** When the release was about to be sent. */
  readonly ended: number
}

export interface KeyedAcquisition extends Acquisition {
  readonly key: string
}

export interface Verdict {
  readonly grants: number
  /** How often a caller got the lock while another held it, or a permit while all were held. */
  readonly violations: number
  /** The time from sending a release to the next grant, if a caller was waiting. */
  readonly handOver: Float64Array
  readonly waits: Float64Array
  /** Of the pairs of callers who waited at the same time, the share that was served in the wrong order. */
  readonly inversions: number
  /** Waiters that were never served. */
  readonly starved: number
}

/** `sameTime`: callers that asked within this many milliseconds have no order. `limit`: the most holders at once. */
export const checkAcquisitions = (
  acquisitions: ReadonlyArray<Acquisition>,
  sameTime: number,
  until: number,
  limit = 1
): Verdict => {
  const granted = acquisitions.filter((acquisition) => Number.isFinite(acquisition.granted)).sort((a, b) =>
    a.granted - b.granted
  )
  let violations = 0
  const permits = Array.from({ length: limit }, () => Number.NEGATIVE_INFINITY)
  const gaps: Array<number> = []
  for (const acquisition of granted) {
    const heldUntil = Math.min(...permits)
    if (acquisition.granted < heldUntil) violations++
    else if (acquisition.requestedAt < heldUntil) gaps.push(acquisition.granted - heldUntil)
    permits[permits.indexOf(heldUntil)] = Math.max(heldUntil, acquisition.ended)
  }
  const served = new Set(granted.map(({ waiter }) => waiter))
  return {
    grants: granted.length,
    violations,
    handOver: sorted(gaps),
    waits: sorted(acquisitions.map((acquisition) => Math.min(acquisition.granted, until) - acquisition.requestedAt)),
    inversions: inversions(acquisitions, sameTime),
    starved: new Set(acquisitions.map(({ waiter }) => waiter)).size - served.size
  }
}

/** One verdict for each key, because the holders of different keys may overlap. */
export const checkEachKey = (acquisitions: ReadonlyArray<KeyedAcquisition>, until: number): ReadonlyArray<Verdict> =>
  [...Map.groupBy(acquisitions, ({ key }) => key).values()].map((ofKey) => checkAcquisitions(ofKey, 0, until))

const inversions = (acquisitions: ReadonlyArray<Acquisition>, sameTime: number): number => {
  const byArrival = [...acquisitions].sort((a, b) => a.requestedAt - b.requestedAt)
  let pairs = 0
  let inverted = 0
  for (const [index, first] of byArrival.entries()) {
    for (let next = index + 1; next < byArrival.length; next++) {
      const second = byArrival[next]
      if (second === undefined || second.requestedAt > first.granted) break
      if (second.requestedAt - first.requestedAt <= sameTime || first.granted === second.granted) continue
      pairs++
      if (second.granted < first.granted) inverted++
    }
  }
  return pairs === 0 ? 0 : inverted / pairs
}

export const percentile = (values: Float64Array, p: number): number | undefined =>
  values.length === 0 ? undefined : quantile(values, p)
