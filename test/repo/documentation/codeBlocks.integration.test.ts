/** Compiles and runs the code that the pages and the doc comments show. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { blocksOf, complaintsAbout } from "./CodeBlock.ts"
import { completed, isRun } from "./completed.ts"
import { complaintsAboutTurns, firstProgramOf } from "./firstProgram.ts"
import { codeOf, read, root } from "./pages.ts"

const readme = blocksOf("README.md", read("README.md"))
const first = firstProgramOf(readme)

describe("the code in the documentation", () => {
  it("the README begins with how to install and how to use the package", () => {
    assert.match(readme[0]?.code ?? "", /^npm pack .*\nnpm install \S+\/effect-lock-\*\.tgz /)
    assert.deepStrictEqual(readme.slice(0, 3).map(({ info }) => info), ["sh", "ts", "text"])
    assert.strictEqual(/`(\w+\.mts)`/.exec(read("README.md"))?.[1], first.name)
  })

  it.live.skipIf(!isInstalled("redis-server"))(
    "two processes of the README's first program take turns on Redis",
    () => Effect.map(complaintsAboutTurns(first), (complaints) => assert.deepStrictEqual(complaints, []))
  )

  // One test for all: each complaint names its page and line, and a compilation for each page would take a minute.
  it("the code of every page and doc comment compiles and prints what it shows", async () =>
    assert.deepStrictEqual(await complaintsAbout(completed(codeOf(root)), isRun), []))
})
