/** The commands of docs/cli.md are run, with `true` for what they start and files for the locks. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { files, run } from "../support/commandLine.ts"

const page = readFileSync(path.join(import.meta.dirname, "../../docs/cli.md"), "utf8")

/** As a shell would take them, or as JSON. */
const commands = [...page.matchAll(/^.*\beffect-lock"?,? "?run"?,? .*$/gm)].flatMap(([line]) => {
  const words = /\["effect-lock".*\]/.exec(line)?.[0]
  const list: ReadonlyArray<string> = words === undefined
    ? line.replace(/^.*?effect-lock run/, "effect-lock run").split(" ")
    : JSON.parse(words)
  const at = list.indexOf("--")
  // Sentences name it too.
  return at < 0 || /[`…]/.test(line) || line.startsWith("|") ? [] : [list.slice(1, at)]
})

describe("docs/cli.md", { concurrent: true }, () => {
  it("the page never lets npx or npm download a package of this name", () =>
    assert.notMatch(page, /npx (-p )?effect-lock|npm install (-g )?effect-lock\s/))

  it("the page has at least six commands to run", () => assert.isAtLeast(commands.length, 6))

  for (const args of commands) {
    it.live(`effect-lock ${args.join(" ")} works`, () =>
      Effect.gen(function*() {
        const { code, stderr } = yield* run([...args, "--", "true"], { env: yield* files })
        assert.deepStrictEqual([code, stderr], [0, ""])
      }))
  }
})
