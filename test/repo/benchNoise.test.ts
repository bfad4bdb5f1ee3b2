import { assert, it } from "@effect/vitest"
import { exactly } from "../../bench/harness/statistics.ts"
import type { Row, Table } from "../../bench/harness/Table.ts"
import { text } from "../../bench/report.ts"
import { otherSummary, quotedSummary } from "../../bench/summary.ts"

const row = (name: string, role: Row["role"], ratio: number, rate: number): Row => ({
  name,
  role,
  status: "measured",
  values: { ratio0: exactly(ratio), perSecond: exactly(rate) }
})

const tableOf = (...rows: ReadonlyArray<Row>): Table => ({
  id: "distance-redis-keys-1ms",
  title: "Made up",
  about: "",
  columns: [{ id: "ratio0", title: "× rival", unit: "", digits: 2, ratioTo: "rival" }],
  rows,
  charts: []
})

it.each([
  [0.53, 606, 2410, "0.53, too noisy"],
  [0.92, 1059, 1043, "0.92, too noisy"],
  [1.13, 1059, 1043, "1.13, too noisy"],
  [1.05, 1059, 1043, "1.05"]
])("the benchmark shows a ratio of %d for the rates %d and %d as \"%s\"", (ratio, ours, its, shown) => {
  const table = tableOf(row("effect-lock", "effect-lock", ratio, ours), row("rival", "peer", 1, its))
  assert.strictEqual(quotedSummary([table])[1]?.[4], shown)
  assert.strictEqual(text(table, false).split("\n")[2]?.replace(/^effect-lock +/, ""), shown)
})

it("the summary of the other shapes leaves out a noisy ratio, but never a violation", () => {
  const ratiosOf = (ours: Row) =>
    otherSummary([{ ...tableOf(ours, row("rival", "peer", 1, 1000)), id: "made-up" }]).slice(1).map((line) => line[4])
  assert.deepStrictEqual(ratiosOf(row("effect-lock", "effect-lock", 0.5, 500)), ["0.50"])
  assert.deepStrictEqual(ratiosOf(row("effect-lock", "effect-lock", 0.8, 500)), [])
  assert.deepStrictEqual(ratiosOf({ ...row("effect-lock", "effect-lock", 0.8, 500), violations: 1 }), ["VIOLATED"])
})
