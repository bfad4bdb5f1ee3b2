/** How long an occasional caller, the visitor, waits while another process acquires the same lock in a loop. */
import { checkAcquisitions, percentile } from "../harness/acquisitions.ts"
import type { Location, Reference } from "../harness/Contestant.ts"
import type { Effort } from "../harness/Effort.ts"
import { exactly } from "../harness/statistics.ts"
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
}

export interface VisitorResult {
  readonly violations: number
  /** A quantile of the visitor's waits, including an unfinished one. */
  readonly wait: (quantile: number) => number
  /** How often the visitor acquired the lock. */
  readonly visits: number
  /** Locks per second of both processes. */
  readonly perSecond: number
}

export const measureVisitor = async (workload: VisitorWorkload): Promise<VisitorResult> => {
  const { contestant, duration, effort, location, looping, rest, work } = workload
  const { answers, until } = await compete({
    members: [{ contestant, waiters: looping, rest: 0 }, { contestant, waiters: 1, rest }],
    effort: { ...effort, crowd: duration },
    location,
    work
  })
  const both = checkAcquisitions(answers.flatMap(({ acquisitions }) => acquisitions), 0, until)
  const visitor = checkAcquisitions(answers[1]?.acquisitions ?? [], 0, until)
  return {
    violations: both.violations,
    wait: (quantile) => percentile(visitor.waits, quantile) ?? duration,
    visits: visitor.grants,
    perSecond: both.grants / duration * 1000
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

/** Compares the contestants on one server, with a single looping holder. */
export const visitorTable = async ({ all, effort, id, location, log, title }: VisitorOptions): Promise<Table> => {
  // The visitor acquires the lock less than twice a second, so its quantiles need a long run.
  const workload = { effort, location, looping: 1, work: 150, rest: 700, duration: 6 * effort.fairness }
  log(title)
  const rows: Array<Row> = []
  for (const entry of inShape(all, "processes").filter(({ wanted }) => wanted)) {
    rows.push(
      await attempt(entry, log, async () => {
        const result = await measureVisitor({ ...workload, contestant: reference(entry) })
        return {
          violations: result.violations,
          values: values({
            wait50: exactly(result.wait(0.5)),
            wait90: exactly(result.wait(0.9)),
            longest: exactly(result.wait(1)),
            visits: exactly(result.visits),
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
      + `ms between its own acquisitions. Both hold the lock for ${workload.work} ms. ${workload.duration / 1000} s. `
      + `The table shows the visitor's waits, including any unfinished one. ${describeWarmUp(effort.contendedWarmUp)}`,
    columns: [
      { id: "wait50", title: "wait p50", unit: "ms", digits: 0 },
      { id: "wait90", title: "wait p90", unit: "ms", digits: 0 },
      { id: "longest", title: "longest wait", unit: "ms", digits: 0 },
      { id: "visits", title: "visitor's locks", unit: "", digits: 0, best: "highest" },
      { id: "both", title: "locks per second of both", unit: "/s", digits: 1, best: "highest" }
    ],
    rows,
    charts: []
  }
}
