/** Finds commands on the pages, and runs them with the real tools. A test adds only the address of its own server. */
import { assert } from "@effect/vitest"
import { Effect, type Scope } from "effect"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { succeed } from "../../../support/command.ts"
import { blocksOf } from "../../../support/pages/CodeBlock.ts"
import { markdownOf, read } from "../../../support/pages/pages.ts"
import { postgresProgram } from "../../../support/servers/PostgresServer.ts"
import { isInstalled, pathOf } from "../../../support/servers/ServerProcess.ts"

/** Runs pasted text, and returns its output. The test fails unless the exit code is 0. */
export type Terminal = (text: string) => Effect.Effect<string>

/** The first code block of a page that contains `words`. */
export const blockWith = (page: string, words: string): string =>
  blocksOf(page, markdownOf(page)).find(({ code }) => code.includes(words))?.code.trimEnd()
    ?? assert.fail(`${page} has no block with "${words}"`)

/** The first inline code of a page that begins with `words`. */
export const inlineCode = (page: string, words: string): string =>
  read(page).split("`").find((code) => code.startsWith(words)) ?? assert.fail(`${page} has no \`${words}…\``)

export const lacksAny = (...programs: ReadonlyArray<string>): boolean => !programs.every(isInstalled)

export const temporaryFolder: Effect.Effect<string, never, Scope.Scope> = Effect.acquireRelease(
  Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-commands-"))),
  (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
)

/** Quotes words for a shell. */
export const quoted = (...words: ReadonlyArray<string>): string =>
  words.map((word) => `'${word.replaceAll("'", "'\\''")}'`).join(" ")

/** A shell that stops at the first command that fails. */
export const shell = (cwd: string = tmpdir(), env: Readonly<Record<string, string>> = {}): Terminal => (text) =>
  Effect.promise(async () => (await succeed("bash", ["-ec", text], { cwd, env })).stdout)

/** A shell that passes `address` to every call of `tool`. */
export const shellWith = (tool: string, ...address: ReadonlyArray<string>): Terminal => (text) =>
  shell()(`${tool}() { ${quoted(pathOf(tool), ...address)} "$@"; }\n${text}`)

/** A tool that reads the pasted text from its standard input. */
export const promptOf = (tool: string, ...args: ReadonlyArray<string>): Terminal => (text) =>
  shell()(`${quoted(pathOf(tool), ...args)} <<< ${quoted(text)}`)

export const psqlProgram: string = path.join(path.dirname(postgresProgram), "psql")

export const psql = (port: number): Terminal =>
  promptOf(psqlProgram, "--no-psqlrc", "--set=ON_ERROR_STOP=1", `postgres://postgres@127.0.0.1:${port}/postgres`)

/** MariaDB's client, which also connects to MySQL. */
export const mariadb = (port: number): Terminal =>
  promptOf("mariadb", "--no-defaults", "--skip-ssl", "--host=127.0.0.1", `--port=${port}`, "--user=root", "mysql")
