// `npm run test:busy`: the tests, three times, beside eight processes that compute without a pause. What races time fails
// here: a test that waits for its condition only takes longer.
//
//   npm run test:busy                               the whole
//   npm run test:busy -- test/backends/redlock/Redlock.integration.test.ts    only that file
//
// The busy processes end with this one, however it ends: each is told by its standard input, which closes then.
import { spawn, spawnSync } from "node:child_process"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { fileURLToPath } from "node:url"
import { readReport, showFailure } from "./report.mjs"

const root = path.dirname(path.dirname(fileURLToPath(import.meta.url)))
const runs = 3
const busy = 8
process.env.NODE_COMPILE_CACHE ??= path.join(root, "node_modules/.cache/effect-lock")

const compute = `
  const turn = () => {
    const from = performance.now()
    while (performance.now() - from < 50);
    setImmediate(turn)
  }
  process.stdin.on("close", () => process.exit()).resume()
  turn()
`

const folder = mkdtempSync(path.join(tmpdir(), "effect-lock-busy-"))
// Linux shares the cores between sessions first. In this session, they would hardly slow the tests' detached processes.
const others = Array.from(
  { length: busy },
  () => spawn(process.execPath, ["--eval", compute], { detached: true, stdio: ["pipe", "ignore", "inherit"] })
)
let failed = 0
try {
  for (let run = 1; run <= runs; run++) {
    const report = path.join(folder, `report-${run}.json`)
    const reporters = ["--reporter=dot", "--reporter=json", `--outputFile.json=${report}`]
    const args = ["exec", "--", "vitest", "run", ...reporters, ...process.argv.slice(2)]
    const { status } = spawnSync("npm", args, { cwd: root, stdio: "inherit", shell: process.platform === "win32" })
    const { failures } = readReport(report, status === 0)
    if (status !== 0) failed++
    console.log(`\nrun ${run} of ${runs}: ${status === 0 ? "ok" : "FAILED"}`)
    for (const each of failures) console.log(showFailure(each))
  }
} finally {
  for (const other of others) other.stdin.end()
  rmSync(folder, { recursive: true, force: true })
}
console.log(`\n${runs - failed} of ${runs} runs beside ${busy} busy processes were green`)
process.exitCode = failed === 0 ? 0 : 1
