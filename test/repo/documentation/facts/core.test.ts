/** The times on the page for operators are those of the source. */
import { Duration } from "effect"
import { facts, numberIn } from "../facts.ts"

const millisIn = (file: string, pattern: RegExp) => () => Duration.millis(numberIn(file, pattern)())

facts("docs/operations.md", [
  [/at most once (a minute)/, millisIn("src/internal/lock/outage.ts", /const logInterval = ([\d_]+)/)],
  [/After (\d+ seconds)\. The lock/, millisIn("src/internal/lock/longWaitWarning.ts", /const longWait = ([\d_]+)/)]
])
