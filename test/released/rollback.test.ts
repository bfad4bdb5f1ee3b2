/** A released version reads the data that this one has left, as after a deployment that is rolled back. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { latest, present, startVersion } from "../support/released/versions.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { captureNotes, complaintsAboutNotes } from "./records.ts"

const [oldVersion, folder] = latest

const version = oncePerFile(Effect.provide(startVersion(present), NodeServices.layer))

describe(`data written by this version, read by ${oldVersion}`, { concurrent: true }, () => {
  const old = oncePerFile(Effect.provide(startVersion(folder), NodeServices.layer))

  it.live("fence marks, HTTP headers, the marks of Once and what a job stores keep their meaning", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* complaintsAboutNotes(yield* old, yield* captureNotes(yield* version)), [])
    }))
})
