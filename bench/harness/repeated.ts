/** Repeats a measurement and keeps the medians, because a disturbance of the machine can spoil a whole run. */
import { Effect, type Scope } from "effect"
import { measure, sum } from "./statistics.ts"
import { type Row, type Table, values } from "./Table.ts"

const runs = 3

/** Measures three times, each time in a new scope and so on new servers. */
export const medianOfThree = Effect.fnUntraced(function*(
  run: Effect.Effect<ReadonlyArray<Table>, never, Scope.Scope>,
  log: (line: string) => void
): Effect.fn.Return<ReadonlyArray<Table>> {
  const all: Array<Table> = []
  for (let number = 1; number <= runs; number++) {
    log(`--- run ${number} of ${runs}`)
    all.push(...yield* Effect.scoped(run))
  }
  return [...Map.groupBy(all, ({ id }) => id).values()].map(medianTable)
})

const medianTable = (tables: ReadonlyArray<Table>): Table => {
  const first = tables[0]!
  const roundTrip = measure(tables.flatMap((table) => table.roundTrip ?? []))?.median
  return {
    ...first,
    about: `${first.about} Each figure is the median of ${runs} runs, and its spread is that of those runs.`,
    ...roundTrip !== undefined && { roundTrip },
    rows: [...Map.groupBy(tables.flatMap(({ rows }) => rows), ({ name }) => name).values()].map(medianRow)
  }
}

/** A failure or a violation in any run shows in the row, because a median would hide it. */
const medianRow = (rows: ReadonlyArray<Row>): Row => {
  const checked = rows.flatMap((row) => row.violations ?? [])
  const violations = checked.length === 0 ? {} : { violations: sum(checked) }
  const failed = rows.find(({ status }) => status !== "measured")
  if (failed !== undefined) return { ...failed, ...violations }
  const first = rows[0]!
  const medians = Object.keys(first.values)
    .map((column) => [column, measure(rows.flatMap((row) => row.values[column]?.median ?? []))])
  return { ...first, ...violations, values: values(Object.fromEntries(medians)) }
}
