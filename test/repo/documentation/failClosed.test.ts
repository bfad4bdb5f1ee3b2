/** A sample that hides a missing server address gives each process locks of its own. */
import { assert, it } from "@effect/vitest"
import { withoutComments } from "../../support/pages/CodeBlock.ts"
import { codeOf, filesIn, read, root } from "../../support/pages/pages.ts"

const samples = [...codeOf(root), ...filesIn(root, "examples", ".ts").map((file) => ({ file, code: read(file) }))]

const linesWith = (pattern: RegExp): ReadonlyArray<string> =>
  samples.flatMap(({ code, file }) =>
    withoutComments(code).split("\n").filter((line) => pattern.test(line)).map((line) => `${file}: ${line.trim()}`)
  )

it("no sample has a default for a server's address", () => {
  assert.isNotEmpty(linesWith(/_URL\b/))
  assert.deepStrictEqual(linesWith(/_URL\b["\])]* *(\?\?|\|\||= "|!|\.pipe\(Config\.withDefault)/), [])
})

it("no sample chooses locks in memory by a URL", () => assert.deepStrictEqual(linesWith(/"memory:"/), []))
