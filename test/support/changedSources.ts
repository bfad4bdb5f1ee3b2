/**
 * Mutants: copies of the sources and the simulations in which one place is wrong on purpose. The tests must detect
 * them.
 */
import { assert } from "@effect/vitest"
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { pathToFileURL } from "node:url"

/** One change of one file. */
export interface Change {
  /** From src. */
  readonly file: string
  /** Occurs exactly once in the file, unless all of them are meant. */
  readonly find: string
  readonly everywhere?: boolean
  readonly replace: string
}

/** Loads a module of the copy. */
export type Load = <Module>(file: string) => Promise<Module>

const root = path.join(import.meta.dirname, "../..")
/** What is copied; the models import the sources beside them. */
const folders = ["src", "test/stress/simulation", "test/support"]

/** The file with the change; it throws if the quoted code is no longer there. */
export const changedText = ({ everywhere = false, file, find, replace }: Change): string => {
  const text = readFileSync(path.join(root, "src", file), "utf8")
  const times = text.split(find).length - 1
  if (everywhere) assert.isAbove(times, 0, `${JSON.stringify(find)} must occur in src/${file}`)
  else assert.strictEqual(times, 1, `${JSON.stringify(find)} must occur exactly once in src/${file}`)
  return text.replaceAll(find, () => replace)
}

/**
 * Calls `use` with a loader for the modules of a changed copy, and with the copy's folder. The folder is inside the
 * repository, so that `effect` resolves.
 */
export const withChange = async (
  change: Change,
  use: (load: Load, folder: string) => Promise<void>
): Promise<void> => {
  const folder = path.join(root, ".tmp")
  mkdirSync(folder, { recursive: true })
  const copy = mkdtempSync(path.join(folder, "mutant-"))
  try {
    for (const folder of folders) {
      cpSync(path.join(root, folder), path.join(copy, folder), {
        recursive: true,
        filter: (from) => path.relative(root, from) !== "src/cli"
      })
    }
    writeFileSync(path.join(copy, "src", change.file), changedText(change))
    await use((file) => import(/* @vite-ignore */ pathToFileURL(path.join(copy, file)).href), copy)
  } finally {
    rmSync(copy, { recursive: true, force: true })
  }
}
