/** Runs unit tests of the alerting rules in docs/operations.md with Prometheus's promtool. */
import { Effect } from "effect"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { succeed } from "../../support/command.ts"
import { pathOf } from "../../support/servers/ServerProcess.ts"
import { blockWith, temporaryFolder } from "./commands/terminal.ts"

/** Fails with promtool's output unless all `tests` pass. They are in promtool's own format. */
export const testRules = Effect.fnUntraced(function*(tests: ReadonlyArray<object>) {
  const cwd = yield* temporaryFolder
  writeFileSync(path.join(cwd, "rules.yml"), blockWith("docs/operations.md", "- alert: "))
  writeFileSync(path.join(cwd, "test.yml"), JSON.stringify({ rule_files: ["rules.yml"], tests }))
  yield* Effect.promise(() => succeed(pathOf("promtool"), ["test", "rules", "test.yml"], { cwd }))
})

/** Turns consecutive scrapes, each a map from a series to its value, into promtool's `input_series`. */
export const inputSeries = (scrapes: ReadonlyArray<ReadonlyMap<string, string>>): ReadonlyArray<object> =>
  Array.from(
    new Set(scrapes.flatMap((each) => [...each.keys()])),
    (series) => ({ series, values: scrapes.map((each) => each.get(series) ?? "_").join(" ") })
  )
