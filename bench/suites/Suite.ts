/** The interface of a suite, and the helpers that suites share. */
import type { Effect, Scope } from "effect"
import { type Contestant, type Location, type Reference, resolveContestant, type Shape } from "../harness/Contestant.ts"
import { describeSlices, type Effort } from "../harness/Effort.ts"
import { NoAnswer, runTask } from "../harness/fork.ts"
import { measure } from "../harness/statistics.ts"
import { type Column, type Row, type Table, values } from "../harness/Table.ts"
import type { Slice, SlicesAnswer } from "../harness/tasks.ts"
import { describeWarmUp } from "../harness/warmUp.ts"

export interface Suite {
  readonly name: string
  /** Programs that must be on the PATH. */
  readonly programs: ReadonlyArray<string>
  readonly run: (effort: Effort, log: (line: string) => void) => Effect.Effect<ReadonlyArray<Table>, never, Scope.Scope>
}

export interface Entry extends Reference {
  readonly contestant: Contestant
  /** Whether it has a row. A floor without a row is still used for comparison. */
  readonly wanted: boolean
}

/** One table of a suite, measured when its turn comes. */
export interface Part {
  readonly id: string
  readonly measure: () => Promise<Table>
}

/** The ids of some tables, each with the names of the contestants to measure in it. */
export type Selection = ReadonlyMap<string, ReadonlySet<string>>

/** The tables to measure. Empty means all. */
export const onlyTables: Set<string> = new Set()

/** Whether a table is measured: `redis-crowd` also names `redis-crowd-8x10`. */
export const isWanted = (id: string): boolean =>
  onlyTables.size === 0 || [...onlyTables].some((name) => `${id}-`.startsWith(`${name}-`))

/** Measures the chosen tables, one after the other. */
export const measured = async (parts: ReadonlyArray<Part>): Promise<ReadonlyArray<Table>> => {
  const tables: Array<Table> = []
  for (const { id, measure } of parts) {
    if (isWanted(id)) tables.push(await measure())
  }
  return tables
}

/** The contestants that get rows. Empty means all. */
export const only: Set<string> = new Set()

/** Every contestant that these modules have. */
export const entries = async (...modules: ReadonlyArray<string>): Promise<ReadonlyArray<Entry>> => {
  const all: Array<Entry> = []
  for (const module of modules) {
    const { contestants }: { contestants: ReadonlyArray<Contestant> } = await import(
      new URL(`../${module}`, import.meta.url).href
    )
    for (const { name } of contestants) {
      const wanted = only.size === 0 || only.has(name)
      all.push({ module, name, wanted, contestant: await resolveContestant({ module, name }) })
    }
  }
  return all
}

/** The contestants that are measured in this shape. */
export const inShape = (all: ReadonlyArray<Entry>, shape: Shape): ReadonlyArray<Entry> =>
  all.filter(({ contestant: { shapes } }) => shapes === undefined || shapes.includes(shape))

export const reference = ({ module, name }: Reference): Reference => ({ module, name })

/** A row with the results, or with the reason why there are none. */
export const attempt = async (
  { contestant: { name, role } }: Entry,
  log: (line: string) => void,
  measured: () => Promise<Omit<Row, "name" | "role" | "status">>
): Promise<Row> => {
  try {
    const row: Row = { name, role, status: "measured", ...(await measured()) }
    log(`  ${name}`)
    return row
  } catch (error) {
    if (!(error instanceof NoAnswer)) throw error
    log(`  ${name}: ${error.status}${error.status === "failed" ? `, ${error.message}` : ""}`)
    const detail = error.status === "failed" ? { detail: error.message } : {}
    return { name, role, status: error.status, ...detail, values: {} }
  }
}

export const sliceColumns = (floors: ReadonlyArray<Entry>): ReadonlyArray<Column> => [
  ...floors.map(({ name }, index): Column => ({
    id: `ratio${index}`,
    title: `× ${name}`,
    unit: "",
    digits: 3,
    best: "highest",
    ratioTo: name
  })),
  { id: "perSecond", title: "locks per second", unit: "/s", digits: 0, best: "highest" },
  { id: "p50", title: "p50", unit: "ms", digits: 3 },
  { id: "p99", title: "p99", unit: "ms", digits: 3 },
  { id: "cpu", title: "CPU per lock", unit: "µs", digits: 1 }
]

export const sliceValues = (
  slices: ReadonlyArray<Slice>,
  ratios: ReadonlyArray<ReadonlyArray<number>>
): Row["values"] =>
  values({
    ...Object.fromEntries(ratios.map((each, index) => [`ratio${index}`, measure(each)])),
    perSecond: measure(slices.map(({ perSecond }) => perSecond)),
    p50: measure(slices.map(({ p50 }) => p50).filter(Number.isFinite)),
    p99: measure(slices.map(({ p99 }) => p99).filter(Number.isFinite)),
    cpu: measure(slices.map(({ cpu }) => cpu).filter(Number.isFinite)),
    serverCpu: measure(slices.map(({ serverCpu }) => serverCpu).filter(Number.isFinite))
  })

/** Each slice over the mean of the floor's slices before and after it. */
const ratios = (slices: ReadonlyArray<Slice>, floor: ReadonlyArray<Slice>): ReadonlyArray<number> =>
  slices.map((slice, index) => {
    const before = floor[index]?.perSecond ?? Number.NaN
    const after = floor[index + 1]?.perSecond ?? Number.NaN
    return slice.perSecond / ((before + after) / 2)
  })

export interface SlicedOptions {
  readonly id: string
  readonly title: string
  readonly about: string
  readonly all: ReadonlyArray<Entry>
  readonly location: Location
  readonly keys: number
  readonly effort: Effort
  readonly log: (line: string) => void
  /** The floor that the chart compares with. */
  readonly chart?: number
  /** Runs before each contestant. */
  readonly reset?: () => Promise<unknown>
}

/** The table of a shape without contention. The contestant and the floors alternate in slices. */
export const sliced = (options: SlicedOptions): Part => ({ id: options.id, measure: () => slicedTable(options) })

const slicedTable = async (options: SlicedOptions): Promise<Table> => {
  const { effort, keys, log, location } = options
  const all = inShape(options.all, keys === 1 ? "alone" : "keys")
  const floors = all.filter(({ contestant }) => contestant.role === "floor")
  // For each floor, its slices in each process. The floors run in every contestant's process.
  const ofFloors: Array<Array<ReadonlyArray<Slice>>> = floors.map(() => [])
  log(options.title)
  const rows: Array<Row> = []
  for (const entry of all.filter(({ contestant, wanted }) => wanted && contestant.role !== "floor")) {
    await options.reset?.()
    rows.push(
      await attempt(entry, log, async () => {
        const answer = await runTask<SlicesAnswer>({
          kind: "slices",
          contestant: reference(entry),
          floors: floors.map(reference),
          location,
          keys,
          slices: effort.slices,
          slice: effort.slice,
          locksPerCaller: effort.locksPerCaller,
          warmUp: effort.warmUp
        }, 60_000 + effort.slices * (floors.length + 1) * effort.slice * 10)
        const { slices, violations } = answer
        for (const [index, measured] of answer.floors.entries()) ofFloors[index]?.push(measured)
        return { violations, values: sliceValues(slices, answer.floors.map((floor) => ratios(slices, floor))) }
      })
    )
  }
  return {
    id: options.id,
    title: options.title,
    about: `${options.about} ${describeSlices(effort)}, alternating with each floor. `
      + describeWarmUp(effort.warmUp),
    columns: sliceColumns(floors),
    rows: [...floors.map(({ contestant }, index) => floorRow(contestant, ofFloors, index)), ...rows],
    charts: [{ column: `ratio${options.chart ?? 0}`, scale: "linear" }]
  }
}

/** A floor's row, from its slices in the processes of all contestants. */
const floorRow = (
  { name, role }: Contestant,
  all: ReadonlyArray<ReadonlyArray<ReadonlyArray<Slice>>>,
  index: number
): Row => {
  const own = all[index] ?? []
  const slices = own.flat()
  if (slices.length === 0) return { name, role, status: "not installed", values: {} }
  const beside = all.map((floor) =>
    own.flatMap((slices, process) =>
      slices.map(({ perSecond }, slice) => perSecond / (floor[process]?.[slice]?.perSecond ?? Number.NaN))
    ).filter(Number.isFinite)
  )
  return { name, role, status: "measured", values: sliceValues(slices, beside) }
}
