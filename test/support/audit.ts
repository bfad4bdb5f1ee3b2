/** Checks a journal of `in TOKEN` and `out TOKEN` lines that several processes wrote. */
import { assert } from "@effect/vitest"

/** Asserts one holder at a time, each with a larger token than all before it. Counts the entries and exits. */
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
