import { assert, beforeAll, describe, it } from "@effect/vitest"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { declarations, type Module, published, signatures } from "./declarations.ts"

const read = (file: string) => readFileSync(path.join(import.meta.dirname, "../../..", file), "utf8")

describe("the types of what the package exports", () => {
  let modules: ReadonlyMap<string, Module>
  beforeAll(() => {
    modules = declarations()
  }, 300_000)

  it("are those of api.d.txt (npm run fix, and look at the difference)", () =>
    assert.strictEqual(read("test/repo/api.d.txt"), signatures(modules)))

  it("come with a comment each", () => {
    const silent = published(modules).flatMap(([subpath, exports]) =>
      exports.filter(([, { comment }]) => comment === "").map(([name]) => `${subpath} ${name}`)
    )
    assert.deepStrictEqual(silent, [])
  })
})
