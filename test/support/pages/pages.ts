/**
 * Where the code of the documentation is, in any checkout.
 */
import { existsSync, readdirSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { blocksOf, blocksOfComments, type CodeBlock } from "./CodeBlock.ts"
import { parse } from "./Source.ts"

export const root = path.join(import.meta.dirname, "../../..")

/** A file, by its path from the root of this repository. */
export const read = (file: string): string => readFileSync(path.join(root, file), "utf8")

/** The Markdown of a page, or of the doc comment that opens a module. */
export const markdownOf = (file: string): string =>
  file.endsWith(".ts") ? read(file).split("\n */")[0]!.replace(/^ \* ?/gm, "") : read(file)

/** The page of what the backends share. */
export const backends = "docs/backends/README.md"

/** The text of a page from `## title` to the next such heading. */
export const sectionOf = (page: string, title: string): string => {
  const found = read(page).split("\n## ").find((section) => section.startsWith(`${title}\n`))
  if (found === undefined) throw new Error(`${page} has no section "${title}"`)
  return found
}

/** The files below a folder, from the root of the checkout. */
export const filesIn = (checkout: string, folder: string, ending: string): ReadonlyArray<string> =>
  existsSync(path.join(checkout, folder))
    ? readdirSync(path.join(checkout, folder), { recursive: true, encoding: "utf8" })
      .map((file) => path.posix.join(folder, file.replaceAll(path.sep, "/")))
      .filter((file) => file.endsWith(ending))
      .sort()
    : []

export const pagesOf = (checkout: string): ReadonlyArray<string> => [
  "ARCHITECTURE.md",
  "CHANGELOG.md",
  "CONTRIBUTING.md",
  "README.md",
  "SECURITY.md",
  "bench/README.md",
  ...filesIn(checkout, "docs", ".md")
]

/** The code of every page and doc comment. */
export const codeOf = (checkout: string): ReadonlyArray<CodeBlock> => {
  const read = (file: string) => readFileSync(path.join(checkout, file), "utf8")
  return [
    ...pagesOf(checkout).flatMap((file) => blocksOf(file, read(file))),
    ...filesIn(checkout, "src", ".ts").flatMap((file) => blocksOfComments(parse(file, read(file))))
  ]
}

/** Whether a program needs the server of a store. Only test/backends/records/clients runs it: elsewhere an SDK would look for a real service. */
export const needsStore = ({ code }: Pick<CodeBlock, "code">): boolean =>
  /"effect-lock\/layers\/(S3|DynamoDb|MongoDb|Nats|AzureBlob)"/.test(code) && code.includes("runMain")

/** The code of the page for async code, and of the doc comments to which it refers. */
export const asyncSamples = (): ReadonlyArray<CodeBlock> => [
  ...blocksOf("docs/promises.md", read("docs/promises.md")),
  ...filesIn(root, "src/promises", ".ts").flatMap((file) => blocksOfComments(parse(file, read(file))))
]
