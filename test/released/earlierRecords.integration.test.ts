/** This version reads the data that released versions left on servers, in fences and in marks. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { existsSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { testbeds } from "../support/released/stores.ts"
import { present, released, startVersion } from "../support/released/versions.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { complaintsAbout, complaintsAboutNotes } from "./records.ts"

const version = oncePerFile(Effect.provide(startVersion(present), NodeServices.layer))
const read = (folder: string, name: string) =>
  JSON.parse(readFileSync(path.join(folder, "records", `${name}.json`), "utf8"))

for (const [oldVersion, folder] of released("records")) {
  const isThere = (name: string) => existsSync(path.join(folder, "records", `${name}.json`))
  describe(`data written by ${oldVersion}, read by this version`, { concurrent: true }, () => {
    for (const { isInstalled, scheme, store } of testbeds.filter(({ scheme }) => isThere(scheme))) {
      it.live.skipIf(!isInstalled)(
        `on ${scheme}, locks in every state keep their meaning`,
        () =>
          Effect.gen(function*() {
            const complaints = yield* complaintsAbout(yield* version, yield* store, read(folder, scheme))
            assert.deepStrictEqual(complaints, [])
          })
      )
    }

    if (isThere("notes")) {
      it.live("fence marks, HTTP headers, the marks of Once and what a job stores keep their meaning", () =>
        Effect.gen(function*() {
          assert.deepStrictEqual(yield* complaintsAboutNotes(yield* version, read(folder, "notes")), [])
        }))
    }
  })
}
