import { assert, describe, it, onTestFinished } from "@effect/vitest"
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { compareVersions } from "../../scripts/setup/releasedVersions.ts"
import { removeDuplicates } from "./duplicates.ts"

/** The code of each section, by its title. */
type Page = Readonly<Record<string, string>>

const textOf = (page: Page): string =>
  ["# Title\n", ...Object.entries(page).map(([title, code]) => `## ${title}\n\n\`\`\`\`ts\n${code}\n\`\`\`\`\n`)].join(
    "\n"
  )

const assertKept = (file: string, { kept, newer, older }: Record<"older" | "newer" | "kept", Page>): void => {
  const parent = mkdtempSync(path.join(tmpdir(), "effect-lock-released-"))
  onTestFinished(() => rmSync(parent, { recursive: true }))
  const folders = Object.entries({ "0.10": newer, "0.9": older }).map(([version, page]) => {
    mkdirSync(path.join(parent, version))
    writeFileSync(path.join(parent, version, file), textOf(page))
    return path.join(parent, version)
  }).sort(compareVersions)
  removeDuplicates(folders)
  const texts = folders.map((folder) => readFileSync(path.join(folder, file), "utf8"))
  assert.deepStrictEqual(texts, [textOf(kept), textOf(newer)])
}

describe("recording 0.10 after 0.9", () => {
  it("the older version keeps its README, its distinct programs, and all files of a changed example", () => {
    const kept = { "README.md:5": "a", "docs/a.md:5": "b", "examples/x/main.ts:1": "c", "examples/x/lib.ts:1": "d" }
    assertKept("programs.md", {
      older: { ...kept, "docs/b.md:5": "moved", "examples/y/main.ts:1": "same" },
      newer: { ...kept, "docs/a.md:5": "moved", "examples/x/lib.ts:1": "changed", "examples/y/main.ts:1": "same" },
      kept
    })
  })

  it("the older version keeps a use whose text or imports differ", () => {
    const uses = (module: string, ...names: ReadonlyArray<string>) =>
      [
        `import type {\n  ${names.join(",\n  ")}\n} from "${module}"`,
        ...names.map((name) => `type $${name} = [\n  ${name}\n]`)
      ].join("\n\n")
    assertKept("uses.md", {
      older: { a: uses("a", "Same", "Old"), b: uses("b", "Same"), c: uses("c", "Moved") },
      newer: { a: uses("a", "Same", "New"), b: uses("b", "Same"), c: uses("d", "Moved") },
      kept: { a: uses("a", "Old"), c: uses("c", "Moved") }
    })
  })
})
