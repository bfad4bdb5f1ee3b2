/** The published results claim that each lock excluded. These tests show that the benchmark would notice otherwise. */
import { assert, describe, it } from "@effect/vitest"
import { type Acquisition, checkAcquisitions, checkEachKey } from "../../bench/harness/acquisitions.ts"
import type { Row, Table } from "../../bench/harness/Table.ts"
import { text } from "../../bench/report.ts"

const acquisition = (waiter: number, granted: number, ended: number): Acquisition => ({
  waiter,
  requestedAt: 0,
  granted,
  ended
})

describe("the benchmark's check for two holders", () => {
  it("acquisitions that overlap count as violations, and acquisitions that follow each other do not", () => {
    assert.strictEqual(checkAcquisitions([acquisition(0, 1, 5), acquisition(1, 4, 8)], 0, 10).violations, 1)
    assert.strictEqual(
      checkAcquisitions([acquisition(0, 1, 9), acquisition(1, 2, 3), acquisition(2, 4, 5)], 0, 10).violations,
      2
    )
    assert.strictEqual(checkAcquisitions([acquisition(0, 1, 5), acquisition(1, 5, 8)], 0, 10).violations, 0)
  })

  it("a third holder of two permits counts as a violation", () => {
    assert.strictEqual(
      checkAcquisitions([acquisition(0, 1, 9), acquisition(1, 2, 3), acquisition(2, 4, 6)], 0, 10, 2).violations,
      0
    )
    assert.strictEqual(
      checkAcquisitions([acquisition(0, 1, 9), acquisition(1, 2, 5), acquisition(2, 4, 6)], 0, 10, 2).violations,
      1
    )
  })

  it("with parallel keys, only the holders of the same key must not overlap", () => {
    const overlapping = ["a", "b", "a"].map((key, waiter) => ({ ...acquisition(waiter, waiter, 9), key }))
    assert.deepStrictEqual(checkEachKey(overlapping, 10).map(({ violations }) => violations), [1, 0])
  })

  it("the report marks the row of a lock with violations", () => {
    const values = { rate: { median: 500, p10: 450, p90: 550, n: 9 } }
    const rows: ReadonlyArray<Row> = [
      { name: "correct", role: "effect-lock", status: "measured", violations: 0, values },
      { name: "careless", role: "peer", status: "measured", violations: 3, values }
    ]
    const columns: Table["columns"] = [{
      id: "rate",
      title: "locks per second",
      unit: "/s",
      digits: 0,
      best: "highest"
    }]
    const report = text({ id: "made-up", title: "Made up", about: "", columns, rows, charts: [] }, true)
    const red = report.split("\n").filter((line) => line.startsWith("\u001b[31m"))
    assert.lengthOf(red, 1)
    assert.match(red[0] ?? "", /careless .* VIOLATED 3 times/)
  })
})
