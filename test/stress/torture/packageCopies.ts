/** Copies of the worker that find another package by the name `effect-lock`. */
import { Effect, type Scope } from "effect"
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs"
import * as path from "node:path"

const root = path.join(import.meta.dirname, "../../..")

/** A folder with the worker, its sources, and these files too; inside the repository, so that `effect` is found. */
export const copyOf = (...more: ReadonlyArray<string>): Effect.Effect<string, never, Scope.Scope> =>
  Effect.acquireRelease(
    Effect.sync(() => {
      const folder = path.join(root, ".tmp")
      mkdirSync(folder, { recursive: true })
      const copy = mkdtempSync(path.join(folder, "torture-"))
      for (const each of ["src", "test/stress/torture", "test/support", ...more]) {
        cpSync(path.join(root, each), path.join(copy, each), { recursive: true })
      }
      return copy
    }),
    (copy) => Effect.sync(() => rmSync(copy, { recursive: true, force: true }))
  )

export const workerIn = (copy: string): string => path.join(copy, "test/stress/torture/worker.ts")

/** A copy that has the build of a released version, and the Effect and the drivers that it was released with. */
export const releasedCopy = (
  version: string,
  ...more: ReadonlyArray<string>
): Effect.Effect<string, never, Scope.Scope> =>
  Effect.map(copyOf(...more), (copy) => {
    writeFileSync(path.join(copy, "package.json"), JSON.stringify({ type: "module" }))
    symlinkSync(path.join(root, "test/released", version, "node_modules"), path.join(copy, "node_modules"))
    return copy
  })

export const releasedWorker = (version: string): Effect.Effect<string, never, Scope.Scope> =>
  Effect.map(releasedCopy(version), workerIn)
