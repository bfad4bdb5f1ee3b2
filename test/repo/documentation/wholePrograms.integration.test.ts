/** Runs the whole programs of the pages on real servers. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as path from "node:path"
import { isWhole } from "../../support/pages/CodeBlock.ts"
import { codeOf, needsStore } from "../../support/pages/pages.ts"
import { complaintsAboutWhole, hasServersFor } from "./wholePrograms.ts"

describe("whole programs", () => {
  const code = codeOf(path.join(import.meta.dirname, "../../.."))
  const pages = Map.groupBy(code.filter((block) => isWhole(block) && !needsStore(block)), ({ file }) => file)
  for (const [page, programs] of pages) {
    it.live.skipIf(!hasServersFor(programs))(
      `the programs of ${page} run and print their expected output`,
      () => Effect.map(complaintsAboutWhole(programs), (complaints) => assert.deepStrictEqual(complaints, []))
    )
  }
})
