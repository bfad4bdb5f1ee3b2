import { assert, describe, it } from "@effect/vitest"
import { execFileSync } from "node:child_process"
import { existsSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { parse } from "../support/pages/Source.ts"
import { membersWithoutText } from "./api/hoverTexts.ts"
import { subpaths } from "./api/subpaths.ts"
import { hasNoTraceOfAMachine, locksEveryPlatform } from "./repository.ts"

const root = path.join(import.meta.dirname, "../..")
const read = (file: string) => readFileSync(path.join(root, file), "utf8")

/** What git would commit: tracked, or new and not ignored. */
const files = execFileSync("git", ["ls-files", "--cached", "--others", "--exclude-standard"], {
  cwd: root,
  encoding: "utf8"
})
  .split("\n")
  .filter((file) => file !== "" && existsSync(path.join(root, file)))

describe("the repository", () => {
  it("no file names a path of one machine or the host of a registry", () => {
    assert.isNotEmpty(files)
    assert.deepStrictEqual(files.flatMap((file) => hasNoTraceOfAMachine(file, read(file))), [])
  })

  it("no test is hidden behind an empty sample", () => {
    const hidesTests = /\bsample: (false|\[\]|\(\) => \{\})|\bwhole: true, sample\b/
    assert.deepStrictEqual(files.filter((file) => /^test\/.*\.ts$/.test(file) && hidesTests.test(read(file))), [])
  })

  it("npm ci accepts every lock file on every platform", () => {
    const lockFiles = files.filter((file) => path.basename(file) === "package-lock.json")
    assert.isNotEmpty(lockFiles)
    assert.deepStrictEqual(lockFiles.flatMap((file) => locksEveryPlatform(file, read(file))), [])
  })

  it("every field, method and overload of a public type has a doc comment", () => {
    const sources = files.filter((file) => /^src\/.*\.ts$/.test(file)).map((file) => parse(file, read(file)))
    assert.deepStrictEqual(membersWithoutText(sources, subpaths().map(([, file]) => file)), [])
  })
})
