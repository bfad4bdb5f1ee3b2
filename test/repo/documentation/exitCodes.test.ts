import { assert, it } from "@effect/vitest"
import { codes } from "../../../src/cli/output/exitCodes.ts"
import { read } from "../../support/pages/pages.ts"

it("the table in docs/cli.md lists every exit code", () => {
  const listed = [...read("docs/cli.md").matchAll(/^\| ([\d, ]+) \|/gm)].flatMap(([, cell = ""]) => cell.split(", "))
  assert.sameMembers(listed.map(Number), Object.values<number>(codes))
})
