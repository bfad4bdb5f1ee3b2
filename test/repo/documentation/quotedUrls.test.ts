import { assert, it } from "@effect/vitest"
import { codeOf, filesIn, read, root } from "../../support/pages/pages.ts"
import { unquotedUrls } from "../../support/pages/unquotedUrls.ts"

// A `text` block can hold commands or their output.
const command = /^(export |[A-Z_]+=|(effect-lock|npx|node|aws|redis-cli|psql) )/

it("an unquoted URL is found, but not one in quotes or in a comment", () =>
  assert.deepStrictEqual(unquotedUrls(`A=redis://a b 'redis://b' "redis://c" # redis://d`), ["A=redis://a"]))

it("the shell examples quote their URLs, so that a reader can paste one with an & in their place", () => {
  const unquoted = codeOf(root).flatMap(({ code, file, info }) => {
    const isShell = /^(sh|bash|cron)\b/.test(info)
    const lines = code.split("\n").filter((line) => isShell || (info === "text" && command.test(line)))
    return lines.flatMap(unquotedUrls).map((word) => `${file}: ${word}`)
  })
  assert.deepStrictEqual(unquoted, [])
})

it("the commands in the examples' comments quote their URLs too", () => {
  const unquoted = filesIn(root, "examples", ".ts").flatMap((file) => {
    const commands = read(file).match(/(?<=^ \* {5}).*/gm) ?? []
    return commands.flatMap(unquotedUrls).map((word) => `${file}: ${word}`)
  })
  assert.deepStrictEqual(unquoted, [])
})
