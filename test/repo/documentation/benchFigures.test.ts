import { assert, it } from "@effect/vitest"
import { read } from "./pages.ts"

/** The cells of each table row in a text, without the row of dashes. */
const rowsOf = (text: string): ReadonlyArray<ReadonlyArray<string>> =>
  text.split("\n").filter((line) => /^\|(?!-)/.test(line)).map((line) =>
    line.replaceAll("*", "").split(/ *\| */).slice(1, -1)
  )

/** The median time for a free lock in the benchmark's results, as the README writes it. */
const measured = (server: string): string => {
  const [, section = ""] = read("bench/results/README.md").split(`### ${server}: one caller after another\n`)
  const [columns = [], ...rows] = rowsOf(section)
  const cell = rows.find(([name]) => name === "effect-lock")?.[columns.indexOf("p50 (ms)")]
  return `${Number.parseFloat(cell ?? "").toFixed(1)} ms`
}

it("the README's table of times for a free lock agrees with bench/results", () => {
  const rows = rowsOf(read("README.md"))
  const index = rows.findIndex(([title = ""]) => title.includes("same machine"))
  assert.isAbove(index, 0, "the README has no row for a server on the same machine")
  const servers = rows[index - 1]!.slice(1).map((name) => name === "files" ? "File" : name)
  assert.deepStrictEqual(rows[index]!.slice(1), servers.map(measured))
})
