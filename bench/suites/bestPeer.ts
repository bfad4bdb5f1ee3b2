/** Tables that give each contestant as a ratio to the best peer of the same run. */
import type { Location } from "../harness/Contestant.ts"
import { describeSlices, type Effort } from "../harness/Effort.ts"
import { runTask } from "../harness/fork.ts"
import { exactly, type Measure } from "../harness/statistics.ts"
import { type Column, type Row, type Table, values } from "../harness/Table.ts"
import type { Slice, SlicesAnswer } from "../harness/tasks.ts"
import { describeWarmUp } from "../harness/warmUp.ts"
import { attempt, type Entry, inShape, reference, sliceColumns, sliceValues } from "./Suite.ts"

const ratio: Column = { id: "ratio0", title: "× the best peer", unit: "", digits: 2, best: "highest" }

const serverCpu: Column = { id: "serverCpu", title: "server's CPU per lock", unit: "µs", digits: 1 }

const rate = (row: Row): number => row.values["perSecond"]?.median ?? 0

/** The fastest peer that never had two holders. */
const bestPeer = (rows: ReadonlyArray<Row>): Row | undefined =>
  rows.filter((row) => row.role === "peer" && rate(row) > 0 && (row.violations ?? 0) === 0)
    .sort((a, b) => rate(b) - rate(a))[0]

const naming = (best: Row | undefined): string =>
  best === undefined ? "No peer was measured." : `The best peer is ${best.name}.`

/** A crowd's table with two more columns: the rate and the longest wait, over those of the best peer. */
export const besideBestPeer = (table: Table): Table => {
  const best = bestPeer(table.rows)
  const over = (row: Row, id: string): Measure | undefined => {
    const [own, other] = [row.values[id], best?.values[id]?.median]
    if (own === undefined || other === undefined || other === 0) return undefined
    return own.n === 1
      ? exactly(own.median / other)
      : { median: own.median / other, p10: own.p10 / other, p90: own.p90 / other, n: own.n }
  }
  return {
    ...table,
    about: `${table.about} ${naming(best)}`,
    columns: [ratio, { id: "longestRatio", title: "longest wait, × its", unit: "", digits: 2 }, ...table.columns],
    rows: table.rows.map((row) => ({
      ...row,
      values: { ...values({ ratio0: over(row, "perSecond"), longestRatio: over(row, "longest") }), ...row.values }
    })),
    charts: []
  }
}

export interface InTurnsOptions {
  readonly id: string
  readonly title: string
  readonly about: string
  readonly all: ReadonlyArray<Entry>
  readonly location: Location
  readonly keys: number
  /** The contestants to compare with, instead of the best peer. */
  readonly beside?: ReadonlyArray<string>
  readonly effort: Effort
  readonly log: (line: string) => void
}

/** Without contention: all alternate in one process, and a slice is compared with a peer's slice of the same turn. */
export const inTurns = async (options: InTurnsOptions): Promise<Table> => {
  const { about, beside, effort, id, keys, log, location, title } = options
  log(title)
  const all = inShape(options.all, keys === 1 ? "alone" : "keys").filter(({ wanted }) => wanted)
  const table = { id, title, about, columns: sliceColumns([]), rows: [], charts: [] }
  const [first, ...others] = all
  if (first === undefined) return table
  const slices = new Map<string | undefined, ReadonlyArray<Slice>>()
  const measured = await attempt(first, log, async () => {
    const answer = await runTask<SlicesAnswer>({
      kind: "slices",
      contestant: reference(first),
      floors: others.map(reference),
      location,
      keys,
      slices: effort.slices,
      slice: effort.slice,
      locksPerCaller: effort.locksPerCaller,
      warmUp: effort.warmUp
    }, 300_000)
    slices.set(first.name, answer.slices)
    // The others have one more slice, before the first turn.
    for (const [index, { name }] of others.entries()) slices.set(name, answer.floors[index]?.slice(1) ?? [])
    return { violations: answer.violations, values: {} }
  })
  if (measured.status !== "measured") return { ...table, rows: [measured] }
  const rowsBeside = (peers: ReadonlyArray<string | undefined>) =>
    all.map(({ contestant: { name, role } }): Row => {
      const own = slices.get(name) ?? []
      const over = (peer: string | undefined) =>
        own.map(({ perSecond }, round) => perSecond / (slices.get(peer)?.[round]?.perSecond ?? Number.NaN))
          .filter(Number.isFinite)
      const status = own.length === 0 ? "not installed" : "measured"
      return { ...(name === first.name && measured), name, role, status, values: sliceValues(own, peers.map(over)) }
    })
  const best = bestPeer(rowsBeside([]))
  const acquisitions = `Contestants alternate in one process, in ${describeSlices(effort)}.`
  const ratios = beside?.map((name, index) => ({ ...ratio, id: `ratio${index}`, title: `× ${name}`, ratioTo: name }))
    ?? (best === undefined ? [] : [{ ...ratio, ratioTo: best.name }])
  return {
    ...table,
    columns: [...ratios, ...table.columns, ...(best?.values["serverCpu"] === undefined ? [] : [serverCpu])],
    about: [about, acquisitions, describeWarmUp(effort.warmUp), ...(beside === undefined ? [naming(best)] : [])].join(
      " "
    ),
    rows: rowsBeside(beside ?? [best?.name])
  }
}
