/** The torture must detect a package that is wrong on purpose: its holders never check whether their lease has expired. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, type Scope } from "effect"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { changedText } from "../../support/changedSources.ts"
import { mutants } from "./mutants.ts"
import { copyOf, workerIn } from "./packageCopies.ts"
import { showReport } from "./report.ts"
import { seed } from "./shortRun.ts"
import { type Testbed, testbeds } from "./testbeds.ts"
import { type Options, torture } from "./torture.ts"

const [mutation] = mutants

/** The worker's file in a changed copy of the package. */
const mutant: Effect.Effect<string, never, Scope.Scope> = Effect.map(
  // The worker imports the package by its name, which the nearest package.json gives to the copy.
  copyOf("package.json"),
  (copy) => {
    writeFileSync(path.join(copy, "src", mutation.file), changedText(mutation))
    return workerIn(copy)
  }
)

const [file] = testbeds

/** Holders that are stopped for longer than their lease lives: each wakes up and writes. */
const testbed: Testbed = {
  ...file!,
  name: "mutant",
  ttl: 400,
  choices: [{ fault: "pause", weight: 1, target: "worker", lasts: [1000, 1500] }]
}

const mutantRun: Pick<Options, "testbed" | "millis" | "workers" | "keys" | "every" | "untilCaught"> = {
  testbed,
  millis: 120_000,
  workers: 3,
  keys: 2,
  every: [400, 700],
  untilCaught: "exclusiveTrust"
}

describe("a mutant under torture", () => {
  it.live(
    "the torture reports two holders if the core never checks whether a lease has expired",
    () =>
      Effect.gen(function*() {
        const report = yield* torture({ ...mutantRun, seed, worker: yield* mutant })
        const caught = report.violations.filter(({ rule }) => rule === "exclusiveTrust")
        assert.isNotEmpty(caught, showReport(report))
        assert.match(caught[0]!.what, /the larger token/)
      })
  )
})
