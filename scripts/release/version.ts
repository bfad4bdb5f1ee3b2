// `npm version` runs this. It moves the changelog's "Unreleased" under the new number, and fails if that is empty.
// It also updates the tarball's name in the install commands, which can't use a wildcard because Windows expands none.
import { execFileSync } from "node:child_process"
import { globSync, readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { released } from "./changelog.ts"

const root = path.join(import.meta.dirname, "../..")
const { version } = JSON.parse(readFileSync(path.join(root, "package.json"), "utf8"))

const rewrite = (name: string, change: (text: string) => string): void => {
  const file = path.join(root, name)
  writeFileSync(file, change(readFileSync(file, "utf8")))
  execFileSync("git", ["add", name], { cwd: root })
}

rewrite("CHANGELOG.md", (changelog) => released(changelog, version, new Date().toISOString().slice(0, 10)))
for (const page of ["README.md", ...globSync("docs/**/*.md", { cwd: root })]) {
  rewrite(page, (text) => text.replaceAll(/(effect-lock(?:-effect3)?)-\d\S*\.tgz/g, `$1-${version}.tgz`))
}
