/** Puts the code of docs/async-handlers.md together as the page tells its reader to. */
import { assert } from "@effect/vitest"
import { blocksOf } from "../../support/pages/CodeBlock.ts"
import { sectionOf } from "../../support/pages/pages.ts"

/** The first code block under a heading. */
export const codeOf = (heading: string): string => blocksOf("", sectionOf("docs/async-handlers.md", heading))[0]!.code

/** Replaces a part of a page's code. It fails if that part is gone, or the test would run something else unnoticed. */
export const replaced = (code: string, part: string, replacement: string): string => {
  assert.include(code, part)
  return code.replace(part, () => replacement)
}

/** The page's server, with `statement` in its handler's `try` if one is given. */
export const programWith = (statement?: string): string => {
  const program = `import { pipeline } from "node:stream/promises"\n${codeOf("Lock in the handler")}`
  return statement === undefined ? program : replaced(program, /(?<=try {\n).*/.exec(program)![0], statement)
}
