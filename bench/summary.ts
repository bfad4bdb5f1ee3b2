/** The table that opens the results: for each shape, effect-lock with its default options beside the best peer. */
import { format } from "./chart.ts"
import type { Row, Table } from "./harness/Table.ts"
import { noiseMark } from "./noise.ts"

/** The headings, and one line for each table that has a speed and a peer. */
export const summary = (tables: ReadonlyArray<Table>): ReadonlyArray<ReadonlyArray<string>> => [
  ["Shape", "effect-lock", "Best peer", "Its result", "Ratio", "Longest wait, ours / its"],
  ...tables.flatMap((table) => {
    const [ours, listening] = withDefaults.flatMap((name) => table.rows.filter((row) => row.name === name))
    const [best] = table.rows.filter((row) => row.role === "peer" && (row.violations ?? 0) === 0 && speed(row) > 0)
      .sort((a, b) => speed(b) - speed(a))
    if (ours === undefined || best === undefined) return []
    const line = (title: string, row: Row, peer: Row = best) => {
      const ratio = speed(row) / speed(peer)
      const verdict = (row.violations ?? 0) > 0 ? "VIOLATED" : format(ratio, 2) + noiseMark(ratio, row, peer)
      return [title, result(row), peer.name, result(peer), verdict, longestWaits([row, peer])]
    }
    // Listening matters only where callers wait for each other.
    const showsListening = listening !== undefined && median(listening, "longest") !== undefined
    const fromAsyncCode = table.rows.find((row) => row.name === "effect-lock/promises" && speed(row) > 0)
    const asyncPeer = table.rows.find((row) => row.name === "redis-semaphore")
    return [
      line(table.title, ours),
      ...showsListening ? [line(`${table.title}, \`wakeUp: "listen"\``, listening)] : [],
      ...fromAsyncCode === undefined ? [] : [line(`${table.title}, from async code`, fromAsyncCode, asyncPeer)]
    ]
  })
]

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** On PostgreSQL the default is to poll, and the contestant "effect-lock" listens. */
const withDefaults = ["effect-lock, polls", "effect-lock"]

const median = (row: Row, column: string): number | undefined => row.values[column]?.median

/** Prefers a paired ratio, which cancels the machine's drift between two contestants. */
const speed = (row: Row): number =>
  median(row, "ratio0") ?? median(row, "perSecond") ?? 1 / (median(row, "total") ?? Infinity)

const result = (row: Row): string => {
  const rate = median(row, "perSecond")
  return rate === undefined ? `${format(median(row, "total")!, 0)} ms for all` : `${format(rate, 0)} locks/s`
}

const longestWaits = (rows: ReadonlyArray<Row>): string =>
  rows.flatMap((row) => median(row, "longest") ?? []).map((millis) => `${format(millis, 0)} ms`).join(" / ")
