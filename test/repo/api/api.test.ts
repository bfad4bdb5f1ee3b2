import { assert, beforeAll, describe, it } from "@effect/vitest"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { declarations, type Module, published, signatures } from "./declarations.ts"

const read = (file: string) => readFileSync(path.join(import.meta.dirname, "../../..", file), "utf8")

/** The lines of a file that are names, each under its subpath. */
const namesOf = (text: string, name: RegExp) => {
  const names: Array<string> = []
  let subpath = ""
  for (const line of text.split("\n")) {
    if (line.startsWith("effect-lock")) subpath = line
    else if (name.test(line)) names.push(`${subpath} ${line.trim().replace(" (type)", "")}`)
  }
  return names.sort()
}

describe("the types of what the package exports", () => {
  let modules: ReadonlyMap<string, Module>
  beforeAll(() => {
    modules = declarations()
  }, 300_000)

  it("are those of api.d.txt (npm run fix, and look at the difference)", () =>
    assert.strictEqual(read("test/repo/api.d.txt"), signatures(modules)))

  it("are there for every name of api.txt", () =>
    assert.deepStrictEqual(namesOf(read("test/repo/api.d.txt"), /^\w/), namesOf(read("api.txt"), /^ /)))

  it("come with a comment each", () => {
    const silent = published(modules).flatMap(([subpath, exports]) =>
      exports.filter(([, { comment }]) => comment === "").map(([name]) => `${subpath} ${name}`)
    )
    assert.deepStrictEqual(silent, [])
  })
})
