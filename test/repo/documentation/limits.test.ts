import { assert, it } from "@effect/vitest"
import { type Limits, limits } from "../../../src/testing/limits.ts"
import { backends, sectionOf } from "../../support/pages/pages.ts"

const time = (millis: number) => millis < 1000 ? `${millis} ms` : `${millis / 1000} s`

const cellsOf = ({ lacks, maxHolders, maxTtl, minTtl, persists, tokens }: Limits) => [
  `from ${time(minTtl)}${maxTtl === undefined ? "" : ` to \`maxTtl\`, by default ${time(maxTtl)}`}`,
  { 0: "no", [Infinity]: "yes" }[maxHolders] ?? `up to ${maxHolders} holders`,
  { small: "yes", large: "too large for a `number`", none: "no" }[tokens],
  persists === false ? "no" : "yes",
  lacks
]

it("the table of limits agrees with Doubles.like", () => {
  const rows = sectionOf(backends, "Limits").split("\n").filter((line) => line.startsWith("|")).slice(2)
  const documented = rows.flatMap((row) => {
    const [, names = "", ttl, holders, tokens, persists, lacks] = row.split("|").map((cell) => cell.trim())
    // `Doubles.like` has the limits of the default options.
    const persistsByDefault = persists?.replace(/, unless .*/, "")
    return [...names.matchAll(/`(.+?)`/g)].map((
      [, name]
    ) => [name, ttl, holders, tokens, persistsByDefault, lacks?.match(/\w+/)?.[0]])
  })
  assert.deepStrictEqual(documented, Object.entries(limits).map(([name, own]) => [name, ...cellsOf(own)]))
})
