import { assert, it } from "@effect/vitest"
import { blocksOf } from "../../support/pages/CodeBlock.ts"
import { read } from "../../support/pages/pages.ts"

it("every message that docs/errors.md quotes is in messages.txt", () => {
  const messages = new Set(read("test/repo/messages/messages.txt").split("\n").map((line) => line.trim()))
  const quoted = blocksOf("docs/errors.md", read("docs/errors.md")).filter(({ info }) => info === "text")
  assert.isNotEmpty(quoted)
  assert.deepStrictEqual(quoted.map(({ code }) => code.trim()).filter((line) => !messages.has(line)), [])
})
