// `npm version` runs this. It moves the changelog's "Unreleased" under the new number, and fails if that is empty.
import { execFileSync } from "node:child_process"
import { readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { released } from "./changelog.ts"

const root = path.join(import.meta.dirname, "../..")
const file = path.join(root, "CHANGELOG.md")
const { version } = JSON.parse(readFileSync(path.join(root, "package.json"), "utf8"))
writeFileSync(file, released(readFileSync(file, "utf8"), version, new Date().toISOString().slice(0, 10)))
execFileSync("git", ["add", "CHANGELOG.md"], { cwd: root })
