import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { chownSync, linkSync, mkdirSync, statSync, symlinkSync, writeFileSync } from "node:fs"
import { restoreOwnership } from "../../scripts/test/ownership.ts"
import { temporaryFolder } from "../../src/cli/drill/temporaryFolder.ts"
import { describeAsRoot } from "../support/describeAsRoot.ts"

describeAsRoot("after a run under sudo", {}, () => {
  it.live("the clone's owner gets the build, but no linked file outside the clone", () =>
    Effect.gen(function*() {
      const folder = yield* temporaryFolder("ownership")
      mkdirSync(`${folder}/clone/dist`, { recursive: true })
      chownSync(`${folder}/clone`, 4711, 4711)
      for (const file of ["clone/dist/index.js", "cached", "target"]) writeFileSync(`${folder}/${file}`, "")
      linkSync(`${folder}/cached`, `${folder}/clone/hard`)
      symlinkSync(`${folder}/target`, `${folder}/clone/symbolic`)
      restoreOwnership(`${folder}/clone`)
      const files = ["clone/dist", "clone/dist/index.js", "cached", "target"]
      assert.deepStrictEqual(files.map((file) => statSync(`${folder}/${file}`).uid), [4711, 4711, 0, 0])
    }))
})
