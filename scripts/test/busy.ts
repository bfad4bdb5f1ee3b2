/** `npm run test:full -- --busy`: a test that depends on speed fails beside busy processes. Any other only takes longer. */
import { spawn } from "node:child_process"
import { type Results, sum } from "../steps.ts"
import { type Run, vitest } from "./vitest.ts"

const processes = 8

/** Ends when its standard input closes, so it never outlives its parent. */
const compute = `
  const turn = () => {
    const from = performance.now()
    while (performance.now() - from < 50);
    setImmediate(turn)
  }
  process.stdin.on("close", () => process.exit()).resume()
  turn()
`

const hasPassed = ({ failures }: Results): boolean => failures.length === 0

export const besideBusyProcesses = async (run: Run, runs: number): Promise<Results> => {
  // Linux shares the cores between sessions first. In this session they would hardly slow the tests' detached processes.
  const busy = Array.from(
    { length: processes },
    () => spawn(process.execPath, ["--eval", compute], { detached: true, stdio: ["pipe", "ignore", "inherit"] })
  )
  const all: Array<Results> = []
  // A run takes long here, and the reasons of its failures are printed only at the end.
  while (all.length < runs && all.every(hasPassed)) {
    all.push(await vitest({ ...run, label: `run ${all.length + 1} of ${runs}` }))
  }
  for (const each of busy) each.stdin.end()
  console.log(`\n${all.filter(hasPassed).length} of ${runs} runs passed beside ${processes} busy processes`)
  return sum(all)
}
