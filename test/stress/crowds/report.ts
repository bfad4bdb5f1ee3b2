/** The counts of one server as a table, and below it the rules that are broken. */
import type { Report } from "./trial.ts"

export const showReport = ({ testbed, roundTrip, standstill, verdicts }: Report): string => {
  const rows = verdicts.map(({ broken, counted, what }) => [what, counted, broken.length === 0 ? "kept" : "BROKEN"])
  const widthOf = (column: number) => Math.max(...rows.map((row) => row[column]!.length))
  const delay = Number.isNaN(roundTrip) ? "no request was delayed" : `a round trip took ${roundTrip.toFixed(1)} ms`
  return [
    `${testbed}: ${delay}; the worker stalled for up to ${standstill.toFixed(0)} ms`,
    ...rows.map((row) => row.map((cell, column) => cell.padEnd(widthOf(column))).join("  ").trimEnd()),
    ...verdicts.flatMap(({ broken, what }) => broken.map((rule) => `! ${what}: ${rule}`))
  ].join("\n  ")
}
