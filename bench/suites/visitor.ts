/** How long an occasional caller, the visitor, waits while another process acquires the same lock in a loop. */
import { checkEachKey, percentile, type Verdict } from "../harness/acquisitions.ts"
import type { Location, Reference } from "../harness/Contestant.ts"
import type { Effort } from "../harness/Effort.ts"
import { exactly, sorted, sum } from "../harness/statistics.ts"
import { type Row, type Table, values } from "../harness/Table.ts"
import { describeWarmUp } from "../harness/warmUp.ts"
import { compete } from "./processes.ts"
import { attempt, type Entry, inShape, reference } from "./Suite.ts"

/** Times are in milliseconds. */
export interface VisitorWorkload {
  readonly contestant: Reference
  readonly location: Location
  readonly effort: Effort
  /** The number of callers in the process that loops. */
  readonly looping: number
  /** How long each holder works. */
  readonly work: number
  /** The longest that the visitor sleeps between two locks. */
  readonly rest: number
  readonly duration: number
  /** The number of locks on which this workload runs in parallel. By default, one. */
  readonly keys?: number
  /** The run is repeated until it has yielded this many waits. By default, it runs once. */
  readonly minWaits?: number
}

export interface VisitorResult {
  readonly violations: number
  /** The visitor's waits, including unfinished ones. */
  readonly waits: ReadonlyArray<number>
  /** A quantile of those waits. */
  readonly wait: (quantile: number) => number
  /** How often the visitor acquired a lock. */
  readonly visits: number
  /** Locks per second of both processes, on one key. */
  readonly perSecond: number
}

export const measureVisitor = async (workload: VisitorWorkload): Promise<VisitorResult> => {
  const { contestant, duration, effort, keys = 1, location, looping, minWaits = 0, rest, work } = workload
  const ofBoth: Array<Verdict> = []
  const ofVisitor: Array<Verdict> = []
  let seconds = 0
  do {
    const { answers, until } = await compete({
      members: [{ contestant, waiters: looping, rest: 0 }, { contestant, waiters: 1, rest }],
      effort: { ...effort, crowd: duration },
      keys,
      location,
      work
    })
    ofBoth.push(...checkEachKey(answers.flatMap(({ acquisitions }) => acquisitions), until))
    ofVisitor.push(...checkEachKey(answers[1]?.acquisitions ?? [], until))
    seconds += duration / 1000
  } while (sum(ofVisitor.map(({ waits }) => waits.length)) < minWaits)
  const waits = ofVisitor.flatMap((verdict) => [...verdict.waits])
  return {
    violations: sum(ofBoth.map(({ violations }) => violations)),
    waits,
    wait: (quantile) => percentile(sorted(waits), quantile) ?? duration,
    visits: sum(ofVisitor.map(({ grants }) => grants)),
    perSecond: sum(ofBoth.map(({ grants }) => grants)) / keys / seconds
  }
}

export interface VisitorOptions {
  readonly id: string
  readonly title: string
  readonly all: ReadonlyArray<Entry>
  readonly location: Location
  readonly effort: Effort
  readonly log: (line: string) => void
}

/** Compares the contestants on one server, with a single looping holder for each key. */
export const visitorTable = async ({ all, effort, id, location, log, title }: VisitorOptions): Promise<Table> => {
  // The visitor acquires the lock less than twice a second, so its quantiles need a long run on several keys.
  const workload = {
    effort,
    location,
    looping: 1,
    work: 150,
    rest: 700,
    duration: 6 * effort.fairness,
    keys: 8,
    minWaits: effort.visitorWaits
  }
  log(title)
  const rows: Array<Row> = []
  for (const entry of inShape(all, "processes").filter(({ wanted }) => wanted)) {
    rows.push(
      await attempt(entry, log, async () => {
        const result = await measureVisitor({ ...workload, contestant: reference(entry) })
        return {
          violations: result.violations,
          values: values({
            mean: exactly(sum(result.waits) / result.waits.length),
            wait95: exactly(result.wait(0.95)),
            longest: exactly(result.wait(1)),
            waits: exactly(result.waits.length),
            both: exactly(result.perSecond)
          })
        }
      })
    )
  }
  return {
    id,
    title,
    about:
      `One process acquires a lock in a tight loop. A visitor in another process sleeps for up to ${workload.rest} `
      + `ms between its own acquisitions. Both hold the lock for ${workload.work} ms. `
      + `This runs on ${workload.keys} keys in parallel for ${workload.duration / 1000} s, and is repeated until there `
      + `are at least ${workload.minWaits} waits. `
      + `The table shows the visitor's waits, including any unfinished one. ${describeWarmUp(effort.contendedWarmUp)}`,
    columns: [
      { id: "mean", title: "mean wait", unit: "ms", digits: 0 },
      { id: "wait95", title: "wait p95", unit: "ms", digits: 0 },
      { id: "longest", title: "longest wait", unit: "ms", digits: 0 },
      { id: "waits", title: "waits measured", unit: "", digits: 0 },
      { id: "both", title: "locks per second of both, per key", unit: "/s", digits: 1, best: "highest" }
    ],
    rows,
    charts: []
  }
}
