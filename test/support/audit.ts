/** What a journal of `in TOKEN` and `out TOKEN` proves of the processes that wrote it. */
import { assert } from "@effect/vitest"

/** One holder at a time, each with a larger token than all before it. How many came, how many left. */
export const audit = (journal: ReadonlyArray<string>) => {
  let holder = 0n
  let [entered, left] = [0, 0]
  for (const [index, line] of journal.entries()) {
    const [what, text = ""] = line.split(" ")
    const token = BigInt(text)
    if (what === "in") {
      assert.isTrue(token > holder, `line ${index}: token ${token} after ${holder}`)
      holder = token
      entered++
    } else {
      assert.strictEqual(token, holder, `line ${index}: the holder of ${token} was still there under ${holder}`)
      left++
    }
  }
  return { entered, left }
}
