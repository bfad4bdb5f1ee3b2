/**
 * Compares a default, limit or version on a page with the source. Each group of pages has a test file in `facts/`.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration } from "effect"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { type Name, supported } from "../../../src/backends/support/drivers/versions.ts"

/** A file, by its path from the root of the repository. */
export const read = (file: string): string => readFileSync(path.join(import.meta.dirname, "../../..", file), "utf8")

/** A `Duration` equals "30 seconds", "an hour" or "250 ms"; a number equals "1,024" or "five". A function is called in the test. */
type Value = string | number | Duration.Duration

/** The pattern must match at least once, and its first group must equal the value at every match. */
export type Fact = readonly [pattern: RegExp, value: Value | (() => Value)]

/** One test for each fact of a page. */
export const facts = (page: string, list: ReadonlyArray<Fact>): void => {
  describe(page, () => {
    for (const [pattern, value] of list) {
      it(pattern.source, () => {
        const expected = typeof value === "function" ? value() : value
        const found = [...read(page).matchAll(new RegExp(pattern, `${pattern.flags.replace("g", "")}g`))]
        assert.isNotEmpty(found, `${page} does not say this`)
        for (const [whole, text = ""] of found) {
          if (typeof expected === "string") assert.strictEqual(text, expected, whole)
          else if (typeof expected === "number") assert.strictEqual(numberOf(text), expected, whole)
          else assert.strictEqual(millisOf(text), Duration.toMillis(expected), whole)
        }
      })
    }
  })
}

/** The first group of a pattern in a file, for a value that no module exports. */
export const textIn = (file: string, pattern: RegExp): string =>
  pattern.exec(read(file))?.[1] ?? assert.fail(`${file} does not match ${pattern}`)

/** The same, as a number: `30_000`. */
export const numberIn = (file: string, pattern: RegExp) => (): number => numberOf(textIn(file, pattern))

/** The lowest version of a peer dependency, or of "node", without zeros at its end: "4.1" for `^4.1.0`. */
export const lowestVersionOf = (name: string): string => {
  const { engines, peerDependencies } = JSON.parse(read("package.json"))
  const versions = supported[name as Name]?.oldest ?? { ...engines, ...peerDependencies }[name]
  return /[\d.]+/.exec(versions)![0].replace(/(\.0)+$/, "")
}

const words = "zero one two three four five six seven eight nine ten".split(" ")

const numberOf = (text: string): number => {
  const word = text.toLowerCase().replace(/^an?$/, "one")
  return words.includes(word) ? words.indexOf(word) : Number(text.replace(/[,_]/g, ""))
}

const units = { ms: 1, milli: 1, s: 1000, min: 60_000, h: 3_600_000, d: 86_400_000 }

const millisOf = (text: string): number => {
  const [amount = "", unit = ""] = text.split(/[\s-]/)
  return numberOf(amount) * (Object.entries(units).find(([start]) => unit.startsWith(start))?.[1] ?? NaN)
}
