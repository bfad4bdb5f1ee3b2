/** Runs the tests that the pages show, as tests of this file. */
import { afterAll, describe } from "@effect/vitest"
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { blocksOf, isTest } from "../../support/pages/CodeBlock.ts"
import { pagesOf, read, root } from "../../support/pages/pages.ts"

// Inside the repository, so that the package's own name leads to src.
mkdirSync(path.join(root, ".tmp"), { recursive: true })
const folder = mkdtempSync(path.join(root, ".tmp/tests-on-pages-"))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

const blocks = pagesOf(root).flatMap((page) => blocksOf(page, read(page))).filter(isTest)
for (const [index, { code, file, line }] of blocks.entries()) {
  describe(`${file}:${line}`, async () => {
    const copy = path.join(folder, `block${index}.ts`)
    writeFileSync(copy, code)
    await import(/* @vite-ignore */ copy)
  })
}
