/** Callers of one process that all want one lock at once. */
import { checkAcquisitions, percentile } from "../harness/acquisitions.ts"
import type { Location } from "../harness/Contestant.ts"
import type { Effort } from "../harness/Effort.ts"
import { start, warmedUp } from "../harness/fork.ts"
import { exactly, measure } from "../harness/statistics.ts"
import { type Column, type Row, type Table, values } from "../harness/Table.ts"
import type { RoundsAnswer } from "../harness/tasks.ts"
import { describeWarmUp } from "../harness/warmUp.ts"
import { attempt, type Entry, inShape, type Part, reference } from "./Suite.ts"

/** The server's counts. */
export interface Counted {
  readonly requests: number
  readonly commands: number
  readonly connections: number
}

/** Counts from one moment to another. */
export interface Counter {
  readonly reset: () => Promise<void>
  readonly read: (sends: ReadonlyArray<string>) => Promise<Counted>
}

export interface RoundsOptions {
  readonly id: string
  readonly title: string
  readonly all: ReadonlyArray<Entry>
  readonly location: Location
  readonly effort: Effort
  readonly log: (line: string) => void
  /** How long a holder works, in milliseconds. */
  readonly work: number
  readonly counter?: Counter
  readonly clear?: () => Promise<unknown>
}

const counted: ReadonlyArray<Column> = [
  { id: "requests", title: "requests per lock", unit: "", digits: 2 },
  { id: "commands", title: "commands in the server per lock", unit: "", digits: 1 },
  { id: "connections", title: "new connections", unit: "", digits: 0 }
]

/** A contestant that needs minutes is cut off. */
const longest = 60_000

export const roundsTable = (options: RoundsOptions): Part => ({ id: options.id, measure: () => measured(options) })

const measured = async (options: RoundsOptions): Promise<Table> => {
  const { all, counter, effort, log, location } = options
  log(options.title)
  const rows: Array<Row> = []
  for (const entry of inShape(all, "one process").filter(({ wanted }) => wanted)) {
    await options.clear?.()
    rows.push(
      await attempt(entry, log, async () => {
        const child = start({
          kind: "rounds",
          contestant: reference(entry),
          location,
          waiters: effort.waiters,
          rounds: effort.rounds,
          warmUp: effort.contendedWarmUp,
          timeoutMillis: effort.roundsWithin,
          work: options.work
        })
        try {
          await warmedUp(child)
          await counter?.reset()
          child.send({ kind: "go" })
          const { cpu, rounds } = await child.next<RoundsAnswer>("answer", longest + effort.roundsWithin)
          const count = await counter?.read(entry.contestant.sends ?? [])
          const verdicts = rounds.map(({ acquisitions }) =>
            checkAcquisitions(acquisitions, 0, Number.POSITIVE_INFINITY)
          )
          const locks = rounds.length * effort.waiters
          const of = (value: (verdict: ReturnType<typeof checkAcquisitions>) => number | undefined) =>
            measure(verdicts.map(value).filter((found) => found !== undefined))
          return {
            violations: verdicts.reduce((sum, { violations }) => sum + violations, 0),
            values: values({
              total: measure(rounds.map(({ milliseconds }) => milliseconds)),
              handOver50: of(({ handOver }) => percentile(handOver, 0.5)),
              handOver99: of(({ handOver }) => percentile(handOver, 0.99)),
              cpu: exactly(cpu / locks),
              wait99: of(({ waits }) => percentile(waits, 0.99)),
              longest: of(({ waits }) => percentile(waits, 1)),
              inversions: of(({ inversions }) => inversions),
              requests: count && exactly(count.requests / locks),
              commands: count && exactly(count.commands / locks),
              connections: count && exactly(count.connections)
            })
          }
        } finally {
          await child.end()
        }
      })
    )
  }
  const work = options.work > 0
    ? `holds it for ${options.work} ms (plus timer latency)`
    : "holds it for one turn of the event loop"
  return {
    id: options.id,
    title: options.title,
    about: `${effort.waiters} callers in one process request one lock concurrently; each ${work}. `
      + `Up to ${effort.rounds} rounds. Hand-over time runs from sending a release to the next acquisition. `
      + describeWarmUp(effort.contendedWarmUp),
    columns: [
      { id: "total", title: "all served after", unit: "ms", digits: 1 },
      { id: "handOver50", title: "hand-over p50", unit: "ms", digits: 3 },
      { id: "handOver99", title: "hand-over p99", unit: "ms", digits: 3 },
      { id: "cpu", title: "CPU per lock", unit: "µs", digits: 0 },
      { id: "wait99", title: "wait p99", unit: "ms", digits: 0 },
      { id: "longest", title: "longest wait", unit: "ms", digits: 0 },
      { id: "inversions", title: "served out of order", unit: "", digits: 3 },
      ...(counter === undefined ? [] : counted)
    ],
    rows,
    charts: [{ column: "total", scale: "logarithmic" }]
  }
}
