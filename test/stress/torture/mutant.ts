/**
 * The package, wrong on purpose: nobody looks whether trust has run out. A torture that does not notice proves nothing.
 */
import { Effect, type Scope } from "effect"
import { readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { type Ground, grounds } from "./arenas.ts"
import { copyOf, workerIn } from "./copies.ts"
import type { Options } from "./torture.ts"

export const mutation = {
  file: "src/Lease.ts",
  find: "=> trust.trusted - elapsedForTrust(trust.sentAt, now)",
  replace: "=> trust.trusted"
}

/** A copy of the package and its worker, changed. The worker's file. */
export const mutant: Effect.Effect<string, never, Scope.Scope> = Effect.map(
  // The worker imports the package by its name, which the nearest package.json gives to the copy.
  copyOf("package.json"),
  (copy) => {
    const { file, find, replace } = mutation
    const text = readFileSync(path.join(copy, file), "utf8")
    if (text.split(find).length !== 2) throw new Error(`${JSON.stringify(find)} must occur exactly once in ${file}`)
    writeFileSync(path.join(copy, file), text.replace(find, () => replace))
    return workerIn(copy)
  }
)

const [file] = grounds

/** Holders that are stopped for longer than their lease lives: each wakes up and writes. */
export const ground: Ground = {
  ...file!,
  name: "mutant",
  ttl: 400,
  choices: [{ fault: "pause", weight: 1, target: "worker", lasts: [1000, 1500] }]
}

export const mutantRun: Pick<Options, "ground" | "millis" | "workers" | "keys" | "every" | "untilCaught"> = {
  ground,
  millis: 120_000,
  workers: 3,
  keys: 2,
  every: [400, 700],
  untilCaught: "R2"
}
