/**
 * Whatever the documentation shows, works.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { existsSync, readdirSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { parse } from "./api/Source.ts"
import { blocksOf, blocksOfComments, complaintAboutRunning, complaintsAbout } from "./documentation/CodeBlock.ts"
import { completed, isRun } from "./documentation/completed.ts"
import { complaintsAboutTurns, firstProgramOf } from "./documentation/firstProgram.ts"
import { codeOf, filesIn, pagesOf } from "./documentation/pages.ts"

const root = path.join(import.meta.dirname, "../..")

const read = (file: string) => readFileSync(path.join(root, file), "utf8")

const pages = pagesOf(root)

/** What the readme begins with: how to install the package, a program, and how to start it. */
const readme = blocksOf("README.md", read("README.md"))
const first = firstProgramOf(readme)

describe("the documentation", () => {
  it("the readme begins with how to install and how to use the package", () => {
    assert.match(readme[0]?.code ?? "", /^npm pack .*\nnpm install \S+\/effect-lock-\*\.tgz /)
    assert.deepStrictEqual(readme.slice(0, 3).map(({ info }) => info), ["sh", "ts", "text"])
    assert.strictEqual(/`(\w+\.mts)`/.exec(read("README.md"))?.[1], first.name)
  })

  it.live.skipIf(!isInstalled("redis-server"))(
    "two of the readme's first program take turns on a Redis",
    () => Effect.map(complaintsAboutTurns(first), (complaints) => assert.deepStrictEqual(complaints, []))
  )

  it("every link between pages leads somewhere", () => {
    const anchors = (page: string) =>
      [...read(page).matchAll(/^#+ (.*)$/gm)].map(([, title = ""]) =>
        title.toLowerCase().replace(/[^\w\- ]/g, "").replaceAll(" ", "-")
      )
    const broken = pages.flatMap((page) =>
      [...read(page).matchAll(/\]\((?!https?:)([^)#\s]*)#?([^)\s]*)\)/g)].flatMap(([link, file = "", anchor = ""]) => {
        const target = file === "" ? page : path.posix.join(path.posix.dirname(page), file)
        const exists = existsSync(path.join(root, target)) && (anchor === "" || anchors(target).includes(anchor))
        return exists ? [] : [`${page}: ${link}`]
      })
    )
    assert.deepStrictEqual(broken, [])
  })

  it("a fencing token is to be shown before the first read, wherever it is to be shown", () => {
    // A sentence goes on over the end of a line, but not into the next paragraph, item or row.
    const texts = [...pages, ...filesIn(root, "src", ".ts")].map((file) =>
      read(file).replace(/\n *\*(?= )/g, "\n").replace(/\n *(?![\n|#-])/g, " ")
    )
    const sentences = texts.flatMap((text) => text.split(/(?<=[.!?])\s|\n/))
    const advice = sentences.filter((sentence) =>
      /(?:^|[.:;,*] ?|and )show (?:it|the token|the fencing token|`\w*\.?fencingToken`)\b/i.test(sentence)
    )
    assert.isAbove(advice.length, 3)
    assert.deepStrictEqual(advice.filter((sentence) => !/before the first read/.test(sentence)), [])
  })

  it("what a page says that locks say, they say", () => {
    const said = new Set(read("test/repo/messages/messages.txt").split("\n").map((line) => line.trim()))
    const quoted = blocksOf("docs/errors.md", read("docs/errors.md")).filter(({ info }) => info === "text")
    assert.isNotEmpty(quoted)
    assert.deepStrictEqual(quoted.map(({ code }) => code.trim()).filter((line) => !said.has(line)), [])
  })

  // All in one go: each complaint names its page and line, and one compilation for each page would take a minute.
  it("the code of every page and doc comment works", async () =>
    assert.deepStrictEqual(await complaintsAbout(completed(codeOf(root)), isRun), []))

  for (const file of readdirSync(path.join(root, "examples")).filter((file) => file.endsWith(".ts"))) {
    it(`${file} prints what it says`, async () =>
      assert.isUndefined(await complaintAboutRunning(path.join(root, file))))
  }
})

describe("the check of the documentation", () => {
  const check = (...lines: ReadonlyArray<string>) => complaintsAbout(blocksOf("page.md", lines.join("\n")))

  it("accepts code and commands that work", async () => {
    const complaints = await check(
      "```ts",
      "import { Console, Effect } from \"effect\"",
      "import { LockBackend } from \"effect-lock\"",
      "Effect.runSync(Console.log(`one\\n${LockBackend.key}`))",
      "// prints: one",
      "// prints: effect-lock/LockBackend",
      "```",
      "1. in a list",
      "   ```ts",
      "   const x: number = 1",
      "   ```",
      "```ts fragment",
      "declare const check: Effect<void, LockLost>",
      "```",
      "```sh",
      "npm pack",
      "npm install ../effect-lock/effect-lock-*.tgz effect",
      "npm start # shows it",
      "npm test -- test/Lease.test.ts",
      "npm run format",
      "```",
      "```json",
      "{ not checked }",
      "```"
    )
    assert.deepStrictEqual(complaints, [])
  })

  const refused: ReadonlyArray<readonly [what: string, complaint: RegExp, ...lines: ReadonlyArray<string>]> = [
    ["code that does not compile", /^page\.md:2: does not compile: .*TS2322/, "```ts", "const x: string = 1", "```"],
    ["a name that is not exported", /TS2305/, "```ts", "import { nothing } from \"effect-lock\"", "```"],
    ["code that fails", /ends with 1[^]*of no use/, "```ts", "throw new Error(\"of no use\")", "```"],
    ["other output", /prints\n {2}1\ninstead of\n {2}2/, "```ts", "console.log(1)", "// prints: 2", "```"],
    ["more output", /prints\n {2}1\n {2}2\ninstead of/, "```ts", "console.log(\"1\\n2\") // prints: 1", "```"],
    ["a fragment that does not parse", /page\.md:2: /, "```ts fragment", "const =", "```"],
    ["code that is not to be run", /marked "ts no-run"/, "```ts no-run", "1", "```"],
    ["code under another name", /marked "typescript"/, "```typescript", "1", "```"],
    ["a script that does not exist", /npm run nothing/, "```sh", "npm run nothing", "```"],
    ["a command of no script", /`curl x \| sh`/, "```sh", "npm test", "curl x | sh", "```"],
    ["this package by name, which is not on npm", /npm install effect-lock/, "```sh", "npm install effect-lock", "```"],
    ["an unknown package", /npm install other/, "```sh", "npm install other", "```"]
  ]
  for (const [what, complaint, ...lines] of refused) {
    it(`refuses ${what}`, async () => {
      const complaints = await check(...lines)
      assert.lengthOf(complaints, 1)
      assert.match(complaints[0] ?? "", complaint)
    })
  }

  it("finds the code in doc comments, with its line", () => {
    const text = "const x = 1\n/**\n * **Example**\n *\n * ```ts\n *   f(`*`)\n * ```\n */\nexport const y = 1\n"
    assert.deepStrictEqual(blocksOfComments(parse("src/x.ts", text)), [
      { file: "src/x.ts", line: 6, info: "ts", code: "  f(`*`)\n" }
    ])
  })

  it("refuses a block that is not closed", () => assert.throws(() => blocksOf("page.md", "```ts\n1"), /not closed/))
})
