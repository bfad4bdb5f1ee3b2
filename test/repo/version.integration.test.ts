/** scripts/release/version.ts, run by `npm version` in a copy of the pages. */
import { assert, it, onTestFinished } from "@effect/vitest"
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { succeed } from "../support/command.ts"
import { pagesOf, root } from "../support/pages/pages.ts"

it("npm version renames the tarball in every install command", async () => {
  const cwd = mkdtempSync(path.join(tmpdir(), "effect-lock-version-"))
  onTestFinished(() => rmSync(cwd, { recursive: true }))
  for (const file of [...pagesOf(root), "scripts/release/version.ts", "scripts/release/changelog.ts"]) {
    cpSync(path.join(root, file), path.join(cwd, file))
  }
  const scripts = { version: "node scripts/release/version.ts" }
  writeFileSync(path.join(cwd, "package.json"), JSON.stringify({ type: "module", version: "0.0.0", scripts }))
  writeFileSync(path.join(cwd, "CHANGELOG.md"), "## Unreleased\n\nA change.\n")
  writeFileSync(path.join(cwd, "docs/new.md"), "npm install effect-lock-0.0.0.tgz effect-lock-effect3-0.0.0.tgz\n")
  await succeed("git", ["init"], { cwd })

  await succeed("npm", ["version", "98.7.6", "--no-git-tag-version"], { cwd })

  const pages = pagesOf(cwd).map((page) => readFileSync(path.join(cwd, page), "utf8")).join("")
  assert.sameMembers(
    [...new Set(pages.match(/effect-lock-\S*\.tgz/g))],
    ["effect-lock-98.7.6.tgz", "effect-lock-effect3-98.7.6.tgz"]
  )
  assert.match(readFileSync(path.join(cwd, "CHANGELOG.md"), "utf8"), /^## 98\.7\.6, /)
})
