/**
 * The program that the readme begins with. It wants a Redis, and is started as the readme says: twice at once.
 */
import { Effect, type Scope } from "effect"
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { run } from "../../support/command.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import type { CodeBlock } from "./CodeBlock.ts"

const root = path.join(import.meta.dirname, "../../..")

export interface FirstProgram {
  readonly program: CodeBlock
  /** What is typed in a shell. */
  readonly start: CodeBlock
  /** That the program is saved under. */
  readonly name: string
}

/** Of the code of a readme, from its beginning. How to install the package may come before it. */
export const firstProgramOf = (readme: ReadonlyArray<CodeBlock>): FirstProgram => {
  const [program, start] = readme.filter(({ info }) => info !== "sh")
  const name = /node (\w+\.mts)/.exec(start?.code ?? "")?.[1]
  if (program?.info !== "ts" || start?.info !== "text" || name === undefined) {
    throw new Error("the readme does not begin with a program and how to start it")
  }
  return { program, start, name }
}

/** Runs two copies of the program on the sources here, and complains unless they take turns. It does not check types. */
export const complaintsAboutTurns = (first: FirstProgram): Effect.Effect<ReadonlyArray<string>, never, Scope.Scope> =>
  Effect.gen(function*() {
    mkdirSync(path.join(root, ".tmp"), { recursive: true })
    const folder = mkdtempSync(path.join(root, ".tmp/readme-"))
    return yield* complaintsAboutTurnsIn(folder, first, { NODE_OPTIONS: "--conditions=effect-lock-source" }).pipe(
      Effect.ensuring(Effect.sync(() => rmSync(folder, { recursive: true })))
    )
  })

/** In a project that has the package: what is wrong unless each of the two says all it has to say before the other begins. */
export const complaintsAboutTurnsIn = (
  project: string,
  { name, program, start }: FirstProgram,
  env: Readonly<Record<string, string>> = {}
): Effect.Effect<ReadonlyArray<string>, never, Scope.Scope> =>
  Effect.gen(function*() {
    const { url } = yield* redisServer()
    const typed = start.code.replace("redis://127.0.0.1:6379", url)
    if (!typed.includes(url)) return [`${start.file}:${start.line}: names no server to put another one in the place of`]
    writeFileSync(path.join(project, name), program.code)
    const PATH = `${path.dirname(process.execPath)}:${process.env["PATH"]}`
    const { stderr, stdout } = yield* Effect.promise(() =>
      run("sh", ["-c", typed], { cwd: project, env: { PATH, ...env } })
    )
    const turn = [...program.code.matchAll(/console\.log\("(.*)"\)/g)].map(([, text]) => `${text}\n`).join("")
    return turn !== "" && stdout === turn.repeat(2)
      ? []
      : [`${program.file}:${program.line}: two of them don't take turns:\n${stdout}${stderr}`]
  })
