/** Results as they are written to files. All tables and charts are made from them. */
import type { Role } from "./Contestant.ts"
import type { Measure } from "./statistics.ts"

export interface Column {
  readonly id: string
  readonly title: string
  readonly unit: string
  readonly digits: number
  /** Which values are better. By default, the lower ones. */
  readonly best?: "highest"
  /** For a ratio of paired slices, the name of the row that it compares with. */
  readonly ratioTo?: string
}

export type Status = "measured" | "not installed" | "failed"

export interface Row {
  readonly name: string
  readonly role: Role
  readonly status: Status
  /** An error, or a remark for the reader. */
  readonly detail?: string
  /** How often two callers held one lock. Absent if this was not checked. */
  readonly violations?: number
  readonly values: Readonly<Record<string, Measure>>
}

export interface Table {
  /** Also the name of its files. */
  readonly id: string
  readonly title: string
  /** One or two sentences about what was done, and how often. */
  readonly about: string
  /** The average milliseconds that a request and its reply spent in the relay, if the table has its own. */
  readonly roundTrip?: number
  readonly columns: ReadonlyArray<Column>
  readonly rows: ReadonlyArray<Row>
  /** The columns that have a chart. */
  readonly charts: ReadonlyArray<{ readonly column: string; readonly scale: "linear" | "logarithmic" }>
  /** Set if the table was measured later than the rest of its suite. */
  readonly conditions?: Conditions
}

/** When, where and with which versions something was measured. */
export interface Conditions {
  readonly startedAt: string
  readonly finishedAt: string
  /** How long and how often: `full`, `quick` or `tiny`. */
  readonly effort: string
  readonly machine: Readonly<Record<string, string | number>>
  readonly versions: Readonly<Record<string, string>>
}

export interface Results extends Conditions {
  readonly format: 1
  readonly suite: string
  readonly tables: ReadonlyArray<Table>
}

/** Replaces the saved tables that were measured again, and appends new ones. */
export const withTables = (saved: Results, tables: ReadonlyArray<Table>, conditions: Conditions): Results => {
  const byId = new Map(saved.tables.map((table) => [table.id, table]))
  for (const table of tables) byId.set(table.id, { ...table, conditions })
  return { ...saved, tables: [...byId.values()] }
}

/** Formats results as JSON with one row, column or chart on each line, so that a new measurement is a short diff. */
export const toJson = (results: Results): string =>
  // Those objects are the only ones at this indentation that have no name. JSON strings contain no line breaks.
  `${JSON.stringify(results, undefined, 2)}\n`.replace(
    /^ {8}\{$[^]*?^ {8}\}/gm,
    (item) => `        ${JSON.stringify(JSON.parse(item))}`
  )

/** A sentence for the description of a table. */
export const describeRoundTrip = (milliseconds: number): string =>
  `A round trip spent ${milliseconds.toFixed(2)} ms in the relay, on average.`

/** Leaves out the measures that have no value. */
export const values = (
  all: Readonly<Record<string, Measure | undefined>>
): Readonly<Record<string, Measure>> =>
  Object.fromEntries(Object.entries(all).flatMap(([id, value]) => value === undefined ? [] : [[id, value]]))
