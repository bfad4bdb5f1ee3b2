/** Where the command line keeps its compiled code. `test/repo/package.integration.test.ts` checks that it does. */
import { afterEach, assert, beforeEach, describe, it, vi } from "@effect/vitest"
import * as fs from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { cacheFolder } from "../../src/cli/cacheFolder.ts"

let home: string
const at = (...names: ReadonlyArray<string>) => path.join(home, ...names)

beforeEach(() => {
  home = fs.realpathSync(fs.mkdtempSync(path.join(tmpdir(), "effect-lock-home-")))
})

afterEach(() => {
  vi.restoreAllMocks()
  fs.rmSync(home, { recursive: true, force: true })
})

describe("the cache of the command line", () => {
  it("the cache is in XDG_CACHE_HOME, in folders that only this user can access", () => {
    assert.strictEqual(cacheFolder({ HOME: home, XDG_CACHE_HOME: at("a/b") }), at("a/b/effect-lock"))
    for (const made of ["a", "a/b", "a/b/effect-lock"]) assert.strictEqual(fs.statSync(at(made)).mode & 0o777, 0o700)
    assert.deepStrictEqual(fs.readdirSync(home), ["a"])
  })

  for (const XDG_CACHE_HOME of [undefined, "", "caches", "~/caches"]) {
    it(`the cache is in HOME if XDG_CACHE_HOME is ${JSON.stringify(XDG_CACHE_HOME)}`, () =>
      assert.strictEqual(cacheFolder({ HOME: home, XDG_CACHE_HOME }), at(".cache/effect-lock")))
  }

  it("there is no cache if HOME is relative or missing, or the folder can't be made", () => {
    assert.isUndefined(cacheFolder({ HOME: path.relative(process.cwd(), home) }))
    assert.isUndefined(cacheFolder({ HOME: at("nonexistent") }))
    fs.writeFileSync(at("file"), "", { mode: 0o600 })
    assert.isUndefined(cacheFolder({ HOME: home, XDG_CACHE_HOME: at("file") }))
    assert.deepStrictEqual(fs.readdirSync(home), ["file"])
  })

  for (
    const [folder, mode, isUsed] of [
      [".", 0o777, false],
      [".", 0o1777, true],
      [".cache", 0o770, false],
      [".cache/effect-lock", 0o755, true],
      [".cache/effect-lock", 0o1777, false]
    ] as const
  ) {
    it(`the cache is ${isUsed ? "" : "not "}used if ${folder} has the mode ${mode.toString(8)}`, () => {
      assert.isDefined(cacheFolder({ HOME: home }))
      fs.chmodSync(at(folder), mode)
      assert.strictEqual(cacheFolder({ HOME: home }) !== undefined, isUsed)
    })
  }

  it("the cache is not used through a link to a folder that others can write to", () => {
    fs.mkdirSync(at("open/cache"), { recursive: true, mode: 0o700 })
    fs.symlinkSync(at("open/cache"), at(".cache"))
    assert.strictEqual(cacheFolder({ HOME: home }), at("open/cache/effect-lock"))
    fs.chmodSync(at("open"), 0o777)
    assert.isUndefined(cacheFolder({ HOME: home }))
  })

  it("the cache is not made in another user's home, which sudo -E gives to root", () => {
    if (process.geteuid?.() === 0) fs.chownSync(home, 65534, 65534)
    else vi.spyOn(process, "geteuid").mockReturnValue(0)
    assert.isUndefined(cacheFolder({ HOME: home }))
    assert.deepStrictEqual(fs.readdirSync(home), [])
  })
})
