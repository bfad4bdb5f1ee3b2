import { assert, beforeAll, describe, it } from "@effect/vitest"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { declarations, type Module, published, signatures } from "./declarations.ts"

const read = (file: string) => readFileSync(path.join(import.meta.dirname, "../../..", file), "utf8")

describe("the exports of the package", () => {
  let modules: ReadonlyMap<string, Module>
  beforeAll(() => {
    modules = declarations()
  })

  it("api.d.txt has every export with its type (to update it, run npm run fix and read the difference)", () =>
    assert.strictEqual(read("test/repo/api.d.txt"), signatures(modules)))

  it("every export has a doc comment", () => {
    const silent = published(modules).flatMap(([subpath, exports]) =>
      exports.filter(([, { comment }]) => comment === "").map(([name]) => `${subpath} ${name}`)
    )
    assert.deepStrictEqual(silent, [])
  })
})
