/** Outcomes as a table: a line for each topology and ttl. */
import type { Outcome } from "./trial.ts"

export const showOutcomes = (outcomes: ReadonlyArray<Outcome>): string => {
  const groups = Map.groupBy(outcomes, ({ trial }) => `${trial.topology.name}, ttl ${trial.ttl / 1000} s`)
  const rows = [...groups].map(([name, group]) => {
    const sum = (of: (outcome: Outcome) => number) => group.reduce((total, outcome) => total + of(outcome), 0)
    return [
      name,
      `${sum(({ counter }) => counter)} of ${sum(({ acknowledged }) => acknowledged)}`,
      String(sum(({ overlaps }) => overlaps.found.length)),
      String(sum(({ overlaps }) => overlaps.excused)),
      String(sum(({ counts }) => counts.refused + counts.lateRefused)),
      String(sum(({ counts }) => [...counts.losses.values()].reduce((all, n) => all + n, 0))),
      `${(sum(({ millis }) => millis) / group.length / 1000).toFixed(1)} s`
    ]
  })
  const head = [
    "topology",
    "counter",
    "overlaps",
    "after a lost lock",
    "refused by the fence",
    "leases lost",
    "a trial"
  ]
  const widths = head.map((title, column) => Math.max(title.length, ...rows.map((row) => row[column]!.length)))
  return [head, ...rows].map((row) => row.map((cell, column) => cell.padEnd(widths[column]!)).join("  ").trimEnd())
    .join("\n")
}
