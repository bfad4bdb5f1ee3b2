import { assert, it } from "@effect/vitest"
import { codeOf, root } from "../../support/pages/pages.ts"

it("no sample imports the index of @effect/platform-node, which loads hundreds of unused files", () => {
  const samples = codeOf(root).filter(({ code }) => code.includes(`from "@effect/platform-node"`))
  assert.deepStrictEqual(samples.map(({ file, line }) => `${file}:${line}`), [])
})
