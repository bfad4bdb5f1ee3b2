/**
 * scripts/prepare.mjs, run by npm in a small package; `npm run release -- --check` installs the whole one by a git URL.
 */
import { afterEach, assert, beforeEach, describe, it } from "@effect/vitest"
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { run, succeed } from "../support/command.ts"
import { installFromGit } from "./installFromGit.ts"

const root = path.join(import.meta.dirname, "../..")
const { scripts } = JSON.parse(readFileSync(path.join(root, "package.json"), "utf8"))

const ofInstalls = Object.fromEntries(Object.entries(scripts).filter(([name]) => /prepare|install/.test(name)))

let folder: string
let repository: string

beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "effect-lock-prepare-"))
  repository = path.join(folder, "repository")
  cpSync(path.join(root, "scripts/prepare.mjs"), path.join(repository, "scripts/prepare.mjs"))
})

afterEach(() => rmSync(folder, { recursive: true, force: true }))

const writeManifest = (prepack: string) =>
  writeFileSync(
    path.join(repository, "package.json"),
    JSON.stringify({ name: "effect-lock", version: "0.0.0", files: ["dist"], scripts: { ...ofInstalls, prepack } })
  )

describe("the script that builds after an install", () => {
  it("the script builds a package that is installed by a git URL, and builds nothing after npm ci", async () => {
    writeManifest("node --eval \"fs.cpSync('package.json', 'dist/built.json')\"")
    await succeed("npm", ["install", "--offline", "--ignore-scripts"], { cwd: repository })
    await succeed("npm", ["ci", "--offline"], { cwd: repository })
    assert.isFalse(existsSync(path.join(repository, "dist")))
    const project = await installFromGit(folder, "npm install --offline effect-lock")
    assert.isTrue(existsSync(path.join(project, "node_modules/effect-lock/dist/built.json")))
  })

  it("the script exits with the build's code, and does nothing if dist exists", async () => {
    writeManifest("exit 7")
    const prepared = () => run(process.execPath, ["scripts/prepare.mjs"], { cwd: repository })
    assert.strictEqual((await prepared()).code, 7)
    mkdirSync(path.join(repository, "dist"))
    assert.strictEqual((await prepared()).code, 0)
  })
})
