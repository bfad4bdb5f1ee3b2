/**
 * `npm run release:check`: what must be true of the package before it is published. Each line that it prints stands
 * between this commit and a release.
 */
import { Effect } from "effect"
import { execFileSync, spawnSync } from "node:child_process"
import { cpSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { publint } from "publint"
import { formatMessage } from "publint/utils"
import { api, subpaths } from "../test/architecture/api.ts"
import { signatures } from "../test/architecture/declarations.ts"
import { blocksOf } from "../test/documentation/CodeBlock.ts"
import { complaintsAboutTurnsIn, firstProgramOf } from "../test/documentation/firstProgram.ts"
import { installFromGit } from "../test/installFromGit.ts"

const root = path.join(import.meta.dirname, "..")
const read = (file: string) => readFileSync(path.join(root, file), "utf8")
const manifest = JSON.parse(read("package.json"))
const folder = mkdtempSync(path.join(tmpdir(), "effect-lock-release-"))

/** What the tarball must have beside the code. */
const documents = ["CHANGELOG.md", "LICENSE", "README.md", "SECURITY.md"]

type Complaints = ReadonlyArray<string> | Promise<ReadonlyArray<string>>

const tool = (name: string, ...args: ReadonlyArray<string>): ReadonlyArray<string> => {
  const bin = path.join(import.meta.dirname, "node_modules/.bin", name)
  const { status, stderr, stdout } = spawnSync(process.execPath, [bin, ...args], {
    cwd: root,
    encoding: "utf8",
    env: { ...process.env, NO_COLOR: "1" }
  })
  return status === 0 ? [] : [`${stdout}${stderr}`.trim()]
}

const checks: Readonly<Record<string, () => Complaints>> = {
  publint: async () => {
    const { messages, pkg } = await publint({ pkgDir: root, strict: true })
    // That condition leads to the sources, which only a clone has.
    return messages.filter((message) => message.path.at(-1) !== "effect-lock-source")
      .map((message) => formatMessage(message, pkg) ?? message.code)
  },
  "are the types wrong": () => {
    const tarball = readdirSync(folder).find((file) => file.endsWith(".tgz"))!
    // A pattern in `exports` is not looked at by itself.
    const entries = subpaths().map(([subpath]) => subpath.replace(/^effect-lock\/?/, "./").replace(/^\.\/$/, "."))
    return tool("attw", path.join(folder, tarball), "--profile", "esm-only", "--entrypoints", ...entries)
  },
  knip: () => tool("knip", "--config", path.join(import.meta.dirname, "knip.json"), "--no-progress"),
  "file list": () => {
    const tarball = readdirSync(folder).find((file) => file.endsWith(".tgz"))!
    const files = execFileSync("tar", ["tzf", path.join(folder, tarball)], { encoding: "utf8" }).split("\n")
    return documents.filter((file) => !files.includes(`package/${file}`)).map((file) => `${file} is not in the package`)
  },
  "the README's first program, installed by a git URL": async () => {
    // The files as they are here, committed or not.
    const listed = execFileSync("git", ["ls-files", "-z", "--cached", "--others", "--exclude-standard"], {
      cwd: root,
      encoding: "utf8"
    })
    for (const file of listed.split("\0").filter((file) => file !== "" && existsSync(path.join(root, file)))) {
      cpSync(path.join(root, file), path.join(folder, "repository", file))
    }
    const readme = blocksOf("README.md", read("README.md"))
    try {
      const project = await installFromGit(
        folder,
        /^npm install .*/m.exec(readme[0]!.code)![0].replace(/\S+\.tgz/, "effect-lock")
      )
      return await Effect.runPromise(Effect.scoped(complaintsAboutTurnsIn(project, firstProgramOf(readme))))
    } catch (error) {
      return [String(error)]
    }
  },
  licence: () => manifest.license === "MIT" && read("LICENSE").startsWith("MIT") ? [] : ["the licence is not MIT"],
  "links of the README": () =>
    [...read("README.md").matchAll(/\]\((?!https?:|#)([^)#\s]+)/g)].flatMap(([, file = ""]) =>
      existsSync(path.join(root, file)) ? [] : [`${file} is not there`]
    ),
  changelog: () => {
    const [, latest = ""] = read("CHANGELOG.md").split(/^## /m)
    const [title, ...lines] = latest.split("\n")
    if (lines.join("").trim() === "") return [`nothing is said under "${title}"`]
    return title === "Unreleased" || title?.startsWith(manifest.version)
      ? []
      : [`"${title}" is not ${manifest.version}`]
  },
  "api.txt and api.d.txt": () =>
    read("api.txt") === api() && read("api.d.txt") === signatures() ? [] : ["they are old: npm run api"],
  "where the repository is": () => {
    const missing = ["repository", "homepage", "bugs"].filter((field) => manifest[field] === undefined)
    return missing.length === 0 ? [] : [`${missing.join(", ")}: not set in package.json`]
  }
}

let open = 0
try {
  execFileSync("npm", ["pack", "--silent", "--pack-destination", folder], {
    cwd: root,
    stdio: ["ignore", "ignore", "inherit"]
  })
  for (const [name, check] of Object.entries(checks)) {
    const complaints = await check()
    open += complaints.length
    console.log(`${String(complaints.length).padStart(2)}  ${name}`)
    for (const complaint of complaints) console.log(complaint.replace(/^/gm, "      "))
  }
} finally {
  rmSync(folder, { recursive: true, force: true })
}
console.log(open === 0 ? "ready" : `${open} to go`)
process.exitCode = Math.min(open, 1)
