/** A sample of `scripts/release/checks/bundles.ts`: the sources in bundles of esbuild, in a project that has no driver but ioredis. */
import { afterAll, assert, beforeAll, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { cpSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { succeed } from "../../support/command.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { answersIn, esbuildForms, held, main, programOn, withoutRequire } from "./program.ts"

const root = path.join(import.meta.dirname, "../../..")
let folder: string
let project: string

beforeAll(() => {
  folder = mkdtempSync(path.join(tmpdir(), "effect-lock-bundles-"))
  project = path.join(folder, "project")
  for (const name of ["src", "package.json"]) {
    cpSync(path.join(root, name), path.join(project, "node_modules/effect-lock", name), { recursive: true })
  }
  for (const name of ["effect", "ioredis", "ioredis5"]) {
    symlinkSync(path.join(root, "node_modules", name), path.join(project, "node_modules", name), "junction")
  }
  writeFileSync(path.join(project, "main.js"), main)
  writeFileSync(path.join(project, "program.js"), programOn(["fromUrl"]))
})

afterAll(() => rmSync(folder, { recursive: true, force: true }))

/** The bundle runs where it can't find the project's packages. */
const answersOf = (form: { readonly args: ReadonlyArray<string>; readonly entry: string }, ...urls: Array<string>) =>
  Effect.promise(async () => {
    const at = { cwd: mkdtempSync(path.join(folder, "bundle-")), timeout: 0 }
    const args = [...form.args, "--conditions=effect-lock-source", `--outdir=${at.cwd}`]
    await succeed(path.join(root, "node_modules/.bin/esbuild"), args, { ...at, cwd: project })
    const attempts = JSON.stringify(urls.map((options) => ({ module: "fromUrl", options })))
    return answersIn((await succeed(process.execPath, [form.entry, attempts], at)).stdout)
  })

describe("effect-lock/fromUrl in a bundle of esbuild", () => {
  it.live.skipIf(!isInstalled("redis-server"))(
    "the bundle takes a lock, and names a driver that is not installed",
    () =>
      Effect.gen(function*() {
        const { url } = yield* redisServer()
        const [redis, mongodb] = yield* answersOf(esbuildForms["split ES modules"], url, "mongodb://127.0.0.1:1/app")
        assert.strictEqual(redis, held)
        assert.include(mongodb, "Misconfigured: the package mongodb is not installed: npm install mongodb@")
      })
  )

  it.live.skipIf(!isInstalled("redis-server"))(
    "a minified bundle recognises the server's refusals, although the classes of ioredis 5 have lost their names",
    () =>
      Effect.gen(function*() {
        const { port, url } = yield* redisServer("--user", "plain", "on", ">p", "~*", "&*", "+@all", "-client")
        const { args, entry } = esbuildForms.minified
        const form = { args: [...args, "--alias:ioredis=ioredis5"], entry }
        const [noDatabase, noName] = yield* answersOf(form, `${url}/99`, `redis://plain:p@127.0.0.1:${port}`)
        assert.include(noDatabase, "Misconfigured")
        assert.strictEqual(noName, held)
      })
  )

  it.live("an ES module without require reports the driver's error and how to fix it", () =>
    Effect.map(answersOf(withoutRequire, "redis://127.0.0.1:1"), ([answer = ""]) => {
      assert.match(answer, /Misconfigured: the package ioredis failed to load: Dynamic require of .* createRequire/)
    }))
})
