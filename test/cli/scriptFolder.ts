/** A folder with a shell script for `effect-lock run`, and with programs that record what happens to them. */
import { Effect, type Scope } from "effect"
import { appendFileSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { folder, program, quoted } from "../support/commandLine.ts"

export interface ScriptFolder {
  /** For a process that runs in the folder, finds its programs, and uses file locks. */
  readonly options: { readonly cwd: string; readonly env: { readonly PATH: string; readonly EFFECT_LOCK_URL: string } }
  readonly journal: () => ReadonlyArray<string>
  readonly note: (line: string) => void
  /** Tells the programs to write a last line and exit. They also exit when the folder is removed. */
  readonly finish: () => void
}

const programs: Readonly<Record<string, string>> = {
  "effect-lock": `exec ${quoted(program)} "$@"`,
  // Writes continuously, and once more shortly after SIGTERM.
  "writer": `trap 'sleep 0.1; echo stopped >> journal; exit' TERM
    while [ -e running ]; do echo write >> journal; sleep 0.05; done
    echo finished >> journal`,
  // `listener NAME` records each SIGTERM, and keeps running.
  "listener": `trap 'echo "$1 got SIGTERM" >> journal' TERM
    echo "$1 began" >> journal
    while [ -e running ]; do sleep 0.05 & wait $!; done
    echo "$1 finished" >> journal`
}

/** Saves `script` as `job.sh`. */
export const scriptFolder = (script: string): Effect.Effect<ScriptFolder, never, Scope.Scope> =>
  Effect.map(folder, (cwd) => {
    for (const [name, text] of Object.entries({ ...programs, "job.sh": script })) {
      writeFileSync(`${cwd}/${name}`, `#!/bin/sh\n${text}\n`, { mode: 0o700 })
    }
    for (const name of ["journal", "running"]) writeFileSync(`${cwd}/${name}`, "")
    return {
      options: { cwd, env: { PATH: `${cwd}:${process.env["PATH"]}`, EFFECT_LOCK_URL: `file://${cwd}/locks` } },
      journal: () => readFileSync(`${cwd}/journal`, "utf8").split("\n").slice(0, -1),
      note: (line) => appendFileSync(`${cwd}/journal`, `${line}\n`),
      finish: () => rmSync(`${cwd}/running`)
    }
  })
