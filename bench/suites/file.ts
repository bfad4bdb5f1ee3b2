import { Effect } from "effect"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { withShortWarmUp } from "../harness/Effort.ts"
import { inTurns } from "./bestPeer.ts"
import { roundsTable } from "./rounds.ts"
import { entries, measured, sliced, type Suite } from "./Suite.ts"

export const file: Suite = {
  name: "file",
  programs: [],
  run: (wholeEffort, log) =>
    Effect.gen(function*() {
      const effort = withShortWarmUp(wholeEffort)
      const directory = yield* Effect.acquireRelease(
        Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-bench-"))),
        (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
      )
      return yield* Effect.promise(async () => {
        const all = await entries("floors/file.ts", "contestants/file.ts", "peers/file.ts")
        const location = { directory }
        return measured([
          sliced({
            id: "file-sequential",
            title: "File: one caller after another",
            about: "Acquire and release one lock in a loop, in the system's temporary directory.",
            all,
            effort,
            keys: 1,
            log,
            location
          }),
          {
            id: "file-peers",
            measure: () =>
              inTurns({
                id: "file-peers",
                title: "File: one caller, compared with proper-lockfile",
                about: "The same workload, relative to proper-lockfile's async and sync APIs.",
                all: all.filter(({ contestant: { role } }) => role !== "floor"),
                beside: ["proper-lockfile", "proper-lockfile, lockSync"],
                effort,
                keys: 1,
                log,
                location
              })
          },
          roundsTable({
            id: "file-waiters",
            title: `File: ${effort.waiters} waiters in one process`,
            all,
            effort,
            log,
            location,
            work: 1
          })
        ])
      })
    })
}
