/**
 * The checks of `npm run release -- --check`. It prints each check with its number of problems. A release needs none.
 */
import { execFileSync, spawnSync } from "node:child_process"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { parseArgs } from "node:util"
import { publint } from "publint"
import { formatMessage } from "publint/utils"
import { signatures } from "../../../test/repo/api/declarations.ts"
import { subpaths } from "../../../test/repo/api/subpaths.ts"
import { bundles } from "./bundles.ts"
import { command } from "./command.ts"
import { effect3 } from "./effect3.ts"
import { fromGit } from "./fromGit.ts"
import { installs } from "./installs.ts"
import { jest } from "./jest.ts"
import { managers } from "./managers.ts"
import { type Complaints, root, tarball } from "./project.ts"
import { promises } from "./promises.ts"
import { required } from "./required.ts"
import { runtimes } from "./runtimes/main.ts"
import { types } from "./types.ts"

const { positionals, values } = parseArgs({ options: { only: { type: "string" } }, allowPositionals: true })

const read = (file: string) => readFileSync(path.join(root, file), "utf8")
const manifest = JSON.parse(read("package.json"))

/** The files that the tarball must have besides the code. */
const documents = ["CHANGELOG.md", "LICENSE", "README.md", "SECURITY.md"]

const tool = (name: string, ...args: ReadonlyArray<string>): Complaints => {
  const bin = path.join(import.meta.dirname, "node_modules/.bin", name)
  const { status, stderr, stdout } = spawnSync(process.execPath, [bin, ...args], {
    cwd: root,
    encoding: "utf8",
    env: { ...process.env, NO_COLOR: "1" }
  })
  return status === 0 ? [] : [`${stdout}${stderr}`.trim()]
}

const checks: Readonly<Record<string, () => Complaints | Promise<Complaints>>> = {
  publint: async () => {
    const packed = new Uint8Array(readFileSync(await tarball())).buffer
    const { messages, pkg } = await publint({ pack: { tarball: packed }, strict: true })
    return messages.map((message) => formatMessage(message, pkg) ?? message.code)
  },
  attw: async () => {
    // attw does not expand a pattern in `exports`.
    const entries = subpaths().map(([subpath]) => subpath.replace(/^effect-lock\/?/, "./").replace(/^\.\/$/, "."))
    return tool("attw", await tarball(), "--profile", "esm-only", "--entrypoints", ...entries)
  },
  knip: () => tool("knip", "--config", path.join(import.meta.dirname, "knip.json"), "--no-progress"),
  documents: async () => {
    const files = execFileSync("tar", ["tzf", await tarball()], { encoding: "utf8" }).split("\n")
    return documents.filter((file) => !files.includes(`package/${file}`)).map((file) => `${file} is not in the package`)
  },
  git: fromGit,
  installs,
  bundles,
  types,
  require: required,
  promises,
  jest,
  ...managers,
  command,
  effect3,
  runtimes: () => runtimes(values.only?.split(",") ?? []),
  licence: () => manifest.license === "MIT" && read("LICENSE").startsWith("MIT") ? [] : ["the licence is not MIT"],
  changelog: () => {
    const [, latest = ""] = read("CHANGELOG.md").split(/^## /m)
    const [title, ...lines] = latest.split("\n")
    if (lines.join("").trim() === "") return [`the section "${title}" is empty`]
    return title === "Unreleased" || title?.startsWith(manifest.version)
      ? []
      : [`"${title}" is not ${manifest.version}`]
  },
  api: () =>
    read("test/repo/api.d.txt") === signatures()
      ? []
      : ["api.d.txt is out of date: npm run fix"],
  "where the repository is": () => {
    const missing = ["repository", "homepage", "bugs"].filter((field) => manifest[field] === undefined)
    return missing.length === 0 ? [] : [`${missing.join(", ")}: not set in package.json`]
  }
}

const names = positionals.length > 0 ? positionals : Object.keys(checks)
const unknown = names.filter((name) => !Object.hasOwn(checks, name))
if (unknown.length > 0) {
  console.error(`no such check: ${unknown.join(", ")}. There are: ${Object.keys(checks).join(", ")}`)
  process.exit(2)
}

let open = 0
for (const name of names) {
  const complaints = await Promise.resolve().then(checks[name]!).catch((error) => [String(error)])
  open += complaints.length
  console.log(`${String(complaints.length).padStart(2)}  ${name}`)
  for (const complaint of complaints) console.log(complaint.replace(/^/gm, "      "))
}
console.log(open === 0 ? "ready" : `${open} problems`)
process.exitCode = Math.min(open, 1)
