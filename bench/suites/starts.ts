/** The processor time of one run of the command line. Other work on the machine hardly changes it. */
import { spawnSync } from "node:child_process"
import { existsSync, mkdtempSync, rmSync } from "node:fs"
import * as path from "node:path"
import { fileURLToPath } from "node:url"
import { measure } from "../harness/statistics.ts"
import type { Row, Table } from "../harness/Table.ts"

const root = fileURLToPath(new URL("../../", import.meta.url))

/** Milliseconds of processor time, as the shell reports them for its children. */
const processorTime = (command: ReadonlyArray<string>, cwd: string): number | undefined => {
  const { stdout } = spawnSync("sh", ["-c", `"$@" > /dev/null 2>&1 && times`, "sh", ...command], {
    cwd,
    encoding: "utf8",
    env: { PATH: process.env["PATH"], HOME: cwd, EFFECT_LOCK_URL: `file://${cwd}/locks` }
  })
  const children = stdout.trim().split("\n")[1]
  if (children === undefined) return undefined
  return [...children.matchAll(/(\d+)m([\d.]+)s/g)]
    .reduce((sum, [, minutes, seconds]) => sum + Number(minutes) * 60_000 + Number(seconds) * 1000, 0)
}

export const starts = (rounds: number): Table => {
  const folder = mkdtempSync(path.join(root, "node_modules/.cli-"))
  const bin = path.join(folder, "bin/effect-lock.mjs")
  try {
    spawnSync(process.execPath, [path.join(root, "scripts/bundle.mjs"), path.dirname(bin)])
    const node = process.execPath
    const subjects: ReadonlyArray<readonly [name: string, role: Row["role"], command: ReadonlyArray<string>]> = [
      ["node -e 0", "floor", [node, "-e", "0"]],
      ["effect-lock --version", "effect-lock", [node, bin, "--version"]],
      ["effect-lock run k -- true, on files", "effect-lock", [node, bin, "run", "k", "--", "true"]],
      ["flock k true", "peer", ["flock", "k", "true"]]
    ]
    const times = new Map(subjects.map(([name]) => [name, [] as Array<number>]))
    // The first run of each fills the compile cache.
    for (let round = 0; round <= rounds && existsSync(bin); round++) {
      for (const [name, , command] of subjects) {
        const time = processorTime(command, folder)
        if (time !== undefined && round > 0) times.get(name)?.push(time)
      }
    }
    return {
      id: "starts",
      title: "The command line",
      about: `CPU time of ${rounds} processes each, run alternately, from start to exit, including child processes.`,
      columns: [{ id: "cpu", title: "CPU time", unit: "ms", digits: 0 }],
      rows: subjects.map(([name, role]): Row => {
        const cpu = measure(times.get(name) ?? [])
        return cpu === undefined
          ? { name, role, status: "not installed", values: {} }
          : { name, role, status: "measured", values: { cpu } }
      }),
      charts: []
    }
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}
