/**
 * Programs written for a released version still work. Each distinct program runs once: in test/repo if a page or an
 * example still shows it, in `npm test` if the latest version has it, and otherwise in `test:faults`.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { type CodeBlock, complaintsAbout } from "../support/pages/CodeBlock.ts"
import { complaintsAboutTurns, firstProgramOf } from "../support/pages/firstProgram.ts"
import { live, released } from "../support/released/versions.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { doublesIn } from "./doubles.ts"
import { frozenIn, isRun, programsOf } from "./programs.ts"

/** The files of an example belong together. Any other program is a single block. */
const wholesOf = (blocks: ReadonlyArray<CodeBlock>): ReadonlyArray<ReadonlyArray<CodeBlock>> => [
  ...Map.groupBy(blocks, (block) => block.file.includes("examples/") ? path.dirname(block.file) : block).values()
]

const seen = new Set<string>()

/** Whether no earlier call had the same code. */
const isNew = (whole: ReadonlyArray<CodeBlock>): boolean => {
  const code = whole.map((block) => block.code).join("\0")
  if (seen.has(code)) return false
  seen.add(code)
  return true
}

/** The programs that no earlier call had. The README's first program is separate, because it needs a server. */
const newIn = (blocks: ReadonlyArray<CodeBlock>, readme: string) => {
  const first = firstProgramOf(blocks.filter(({ file }) => file === readme))
  const others = wholesOf(blocks.filter((block) => block !== first.program))
  return { firsts: isNew([first.program, first.start]) ? [first] : [], others: others.filter(isNew).flat() }
}

/** Objects that users write by hand, and callers that rely on their members. They are only compiled. */
const handWrittenIn = (version: string, folder: string): ReadonlyArray<CodeBlock> => {
  const doubles = doublesIn(folder).filter((double) => isNew([double]))
  if (version !== "0.4") return doubles
  const code = readFileSync(path.join(import.meta.dirname, "callers.ts"), "utf8")
  return [...doubles, { file: `${version}/callers.ts`, line: 1, info: "ts", code }]
}

// The order decides where a program runs that several versions have: today's pages, the latest version, the rest.
newIn(programsOf(path.join(import.meta.dirname, "../..")), "README.md")
const versions = released("programs.md")
  .toReversed()
  .map(([version, folder]) => ({
    version,
    ...newIn(frozenIn(folder), `${version}/README.md`),
    handWritten: handWrittenIn(version, folder)
  }))
  .filter(({ version }) => live.some(([chosen]) => chosen === version))

const firsts = versions.flatMap(({ firsts }) => firsts)

/** One example prints which of three machines runs a job, which was never promised. */
const withoutNames = (program: CodeBlock): CodeBlock =>
  program.file.endsWith("examples/job/main.ts")
    ? {
      ...program,
      code: program.code.replace("${machine} sends", "one sends").replaceAll(/: web-\d sends/g, ": one sends")
    }
    : program

const assertNone = (complaints: ReadonlyArray<string>) => {
  const broken = complaints.map((each) => `Programs written for ${each.replace("/", " no longer compile or run: ")}`)
  if (broken.length > 0) assert.fail(broken.join("\n"))
}

describe("programs written for a released version", () => {
  it("at least one released version has saved programs", () => assert.isNotEmpty(versions))

  // One test for all, because a compilation for each would be slow.
  it("every saved program compiles, runs and prints its expected output", async () => {
    const compiled = [...firsts.map(({ program }) => program), ...versions.flatMap(({ handWritten }) => handWritten)]
    const all = [...compiled, ...versions.flatMap(({ others }) => others.map(withoutNames))]
    assertNone(await complaintsAbout(all, (program) => !compiled.includes(program) && isRun(program), "ts"))
  })

  for (const first of firsts) {
    it.live.skipIf(!isInstalled("redis-server"))(
      `${first.program.file}: two processes of the first program take turns on Redis`,
      () => Effect.map(complaintsAboutTurns(first), assertNone)
    )
  }
})
