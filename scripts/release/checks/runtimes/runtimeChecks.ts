/**
 * What must work on a runtime apart from the backends: the manual's first programs, and the refusal of what cannot work.
 */
import { Effect, type Scope } from "effect"
import * as assert from "node:assert/strict"
import * as path from "node:path"
import { blocksOf, type CodeBlock, isTest, printsOf } from "../../../../test/support/pages/CodeBlock.ts"
import { read } from "../../../../test/support/pages/pages.ts"
import { etcdServer } from "../../../../test/support/servers/EtcdServer.ts"
import { redisServer } from "../../../../test/support/servers/RedisServer.ts"
import { emptyFolder, type Project } from "../project.ts"
import { bun, deno, type Runtime } from "./matrix.ts"
import { commandLine, offline, outcomeOf, outputOf } from "./processes.ts"

/** The manual's page about the runtimes. */
export const page = "docs/runtimes.md"

/** What `test/repo/package/memory.ts` prints. */
export const memoryOutput = "held 1, then free"

/** The checks for a runtime by name. Each throws if it fails. */
export const runtimeChecks = (project: Project, runtime: Runtime): Readonly<Record<string, () => Promise<void>>> => ({
  "locks in memory": async () => assert.equal(await outputOf(project, runtime, "memory.ts"), memoryOutput),
  "the README's programs": () => programsOf("README.md", "ts", project, runtime),
  "effect-lock run": () => runtime.supervises ? runWorks(project, runtime) : runIsRefused(project, runtime),
  ...runtime === bun
    ? {
      "the programs for Bun": () => programsOf(page, "ts bun", project, bun),
      "layerUndici is refused": () => undiciIsRefused(project)
    }
    : {},
  ...runtime === deno ? { "the manual's permissions": () => denoPermissions(project) } : {}
})

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const withServer = <Server>(start: Effect.Effect<Server, never, Scope.Scope>, use: (server: Server) => Promise<void>) =>
  Effect.runPromise(Effect.scoped(Effect.flatMap(start, (server) => Effect.promise(() => use(server)))))

/** Runs a page's programs. Two copies of the first must take turns, and the others must print what they say. */
const programsOf = (file: string, info: string, project: Project, runtime: Runtime): Promise<void> =>
  withServer(redisServer(), async ({ url }) => {
    const [first, ...others] = blocksOf(file, read(file)).filter((block) => block.info === info && !isTest(block))
    assert.ok(first, `${file} has no program`)
    await takeTurns(first, project, runtime)
    for (const program of others) {
      const args = [...runtime.flags, save(program, project)]
      const { stdout } = await project.succeed(runtime.program, args, { ...offline, REDIS_URL: url })
      for (const line of printsOf(program.code)) assert.ok(stdout.includes(line), `line ${program.line}: ${stdout}`)
    }
  })

const save = ({ code, file, line }: CodeBlock, project: Project): string => {
  const name = `${path.basename(file, ".md")}-${line}.mts`
  project.write(name, code)
  return name
}

const takeTurns = async (program: CodeBlock, project: Project, runtime: Runtime): Promise<void> => {
  const command = [runtime.program, ...runtime.flags, save(program, project)]
  const { stdout } = await project.succeed("sh", ["-c", `"$@" & "$@" && wait $!`, "sh", ...command], offline)
  const turn = [...program.code.matchAll(/console\.log\("(.*)"\)/g)].map(([, text]) => `${text}\n`).join("")
  assert.notEqual(turn, "")
  assert.equal(stdout, turn.repeat(2))
}

const run = () => [commandLine, "run", "--url", `file://${emptyFolder()}/locks`, "books", "--", "echo", "ran"]

const runWorks = async (project: Project, runtime: Runtime): Promise<void> =>
  assert.equal(await outputOf(project, runtime, ...run()), "ran")

const runIsRefused = async (project: Project, runtime: Runtime): Promise<void> => {
  const { code, stderr, stdout } = await outcomeOf(project, runtime, ...run())
  assert.deepEqual({ code, stdout }, { code: 78, stdout: "" }, stderr)
  assert.match(stderr, /\bNode\b/)
}

const undiciIsRefused = (project: Project): Promise<void> =>
  withServer(etcdServer(), async ({ url }) => {
    assert.match(await outputOf(project, bun, "undici.ts", url), /^Misconfigured: .*layerNodeHttp$/)
  })

/** Runs the README's programs with only the permissions that the manual's command for Deno grants. */
const denoPermissions = async (project: Project): Promise<void> => {
  const [, flags] = /^deno (run .*) \S+\.mts$/m.exec(read(page)) ?? []
  assert.ok(flags, `${page} has no command for Deno`)
  await programsOf("README.md", "ts", project, { ...deno, flags: flags.split(" ") })
}
