/** Runs the whole programs of the pages on real servers: the README's and Redis's in `test:faults`, all in `test:full`. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as path from "node:path"
import { isWhole } from "../../support/pages/CodeBlock.ts"
import { codeOf, needsStore } from "../../support/pages/pages.ts"
import { sized } from "../../support/size.ts"
import { complaintsAboutWhole, hasServersFor } from "./wholePrograms.ts"

describe("whole programs", () => {
  const code = codeOf(path.join(import.meta.dirname, "../../.."))
  const sample = code.filter(({ file }) => file === "README.md" || file === "docs/backends/redis.md")
  const all = sized({ whole: code, sample })
  const pages = Map.groupBy(all.filter((block) => isWhole(block) && !needsStore(block)), ({ file }) => file)
  for (const [page, programs] of pages) {
    it.live.skipIf(!hasServersFor(programs))(
      `the programs of ${page} run and print their expected output`,
      () => Effect.map(complaintsAboutWhole(programs), (complaints) => assert.deepStrictEqual(complaints, []))
    )
  }
})
