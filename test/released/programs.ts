/**
 * Programs that were written for a released version. What a version shows is kept as it was, in a folder that has the name
 * of its commit:
 *
 * - `programs.md`: the programs of its pages, doc comments and examples, each under the place where it was.
 * - `uses.md`: programs that use all that it exports.
 */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { blocksOf, type CodeBlock, isWhole } from "../repo/documentation/CodeBlock.ts"
import { firstProgramOf } from "../repo/documentation/firstProgram.ts"
import { codeOf, filesIn } from "../repo/documentation/pages.ts"
import { usesOf } from "./uses.ts"

/**
 * Keeps the programs of a version, once: `checkout` has all files of its commit, `folder` is `test/released/<commit>`.
 *
 * **Gotchas**
 *
 * What is kept is never written anew: programs that exist don't change when we do.
 */
export const freeze = (checkout: string, folder: string): void => {
  const version = path.basename(folder)
  const write = (file: string, title: string, sections: ReadonlyArray<readonly [title: string, CodeBlock]>) => {
    const texts = sections.map(([title, { code, info }]) => `## ${title}\n\n${fence}${info}\n${code}${fence}\n`)
    writeFileSync(path.join(folder, file), [`# ${title}\n`, ...texts].join("\n"), { flag: "wx" })
  }
  mkdirSync(folder, { recursive: true })
  const programs = programsOf(checkout).map((block) => [`${block.file}:${block.line}`, block] as const)
  write("programs.md", `The programs that ${version} shows`, programs)
  // Older commits have the listing at their root.
  const listing = ["test/repo", "."].map((folder) => path.join(checkout, folder, "api.d.txt")).find(existsSync)!
  const uses = usesOf(readFileSync(listing, "utf8")).map(([subpath, code]) =>
    [subpath, { file: "", line: 1, info: "ts", code }] as const
  )
  write("uses.md", `What a program can use of ${version}`, uses)
}

/** The programs of a checkout, the examples with all their files; and how the first one is started. */
export const programsOf = (checkout: string): ReadonlyArray<CodeBlock> => {
  const blocks = codeOf(checkout)
  const { start } = firstProgramOf(blocks.filter(({ file }) => file === "README.md"))
  const examples = filesIn(checkout, "examples", ".ts").map((file) => ({
    ...{ file, line: 1, info: "ts" },
    code: readFileSync(path.join(checkout, file), "utf8")
  }))
  const folders = new Set(examples.filter(({ code }) => says.test(code)).map(({ file }) => path.dirname(file)))
  return [
    ...blocks.filter((block) => block.info === "ts" || block === start),
    ...examples.filter(({ file }) => folders.has(path.dirname(file)))
  ]
}

/** What was kept, each under the name of its version and the place where it was. */
export const frozenIn = (folder: string): ReadonlyArray<CodeBlock> => {
  const version = path.basename(folder)
  const read = (file: string) => {
    const markdown = readFileSync(path.join(folder, file), "utf8")
    return { blocks: blocksOf(`${version}/${file}`, markdown), lines: markdown.split("\n") }
  }
  const { blocks, lines } = read("programs.md")
  const programs = blocks.map((block) => {
    // Title, empty line, fence, code.
    const [, file, line] = /^## (.+):(\d+)$/.exec(lines[block.line - 4]!)!
    return { ...block, file: `${version}/${file}`, line: Number(line) }
  })
  return [...programs, ...read("uses.md").blocks]
}

/**
 * Whether a program can be run: not the types of `uses.md`, nor the part of an example that its program imports or starts,
 * nor what asks a server at an address of its own, where there is none or a stranger's, nor a whole program, which needs one.
 */
export const isRun = ({ code, file, line }: CodeBlock): boolean =>
  !file.endsWith("/uses.md") && (line > 1 || says.test(code)) && !/["'`]\w+:\/\/[^/"'`]+:\d+/.test(code)
  && !isWhole({ code, file, line, info: "ts" })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** Longer than those within a program. */
const fence = "````"

const says = /^\/\/ prints: /m
