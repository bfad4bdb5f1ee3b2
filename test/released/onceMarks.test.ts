/** A released version and this one share a store for the marks of `Once`. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { latest, present, startVersion } from "../support/released/versions.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"

const [oldVersion, folder] = latest

const started = (folder: string) => oncePerFile(Effect.provide(startVersion(folder), NodeServices.layer))
const here = started(present)

describe(`the marks of ${oldVersion} and of this version`, () => {
  const there = started(folder)

  /** Each version runs the step on the marks that the ones before it left. Returns the outcomes. */
  const play = (...turns: ReadonlyArray<"here" | "there" | "here fails" | "there fails">) =>
    Effect.gen(function*() {
      let found: Readonly<Record<string, string>> = {}
      const all: Array<string> = []
      for (const turn of turns) {
        const version = turn.startsWith("here") ? yield* here : yield* there
        const request = { found, key: "Seed", fingerprint: "1", fails: turn.endsWith("fails") }
        const { left, said } = yield* version.send("step", request)
        found = left
        all.push(said)
      }
      return all
    })

  it.live("each version finds the marks that the other wrote for a finished or failed step", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* play("here", "there", "here"), ["Done", "AlreadyDone", "AlreadyDone"])
      assert.deepStrictEqual(yield* play("there", "here", "there"), ["Done", "AlreadyDone", "AlreadyDone"])
      assert.deepStrictEqual(yield* play("here fails", "there"), ["Broken", "FailedBefore"])
      assert.deepStrictEqual(yield* play("there fails", "here"), ["Broken", "FailedBefore"])
    }))
})
