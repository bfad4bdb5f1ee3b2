/**
 * The package under npm, pnpm, Yarn with Plug'n'Play, and Bun: it is installed without a warning, the library runs, and the
 * command line finds its driver and starts its watchdog and its workers.
 */
import { Effect } from "effect"
import { cpSync } from "node:fs"
import * as path from "node:path"
import { redisServer } from "../../../test/support/servers/RedisServer.ts"
import { complaintsAboutRun } from "./command.ts"
import {
  asTested,
  type Complaints,
  emptyFolder,
  emptyProject,
  type Project,
  projectIn,
  root,
  tarball
} from "./project.ts"

type Words = readonly [string, ...ReadonlyArray<string>]

interface Manager {
  readonly add: Words
  /** Runs a program of the project. */
  readonly runtime: Words
  /** As in docs/cli.md. */
  readonly effectLock: Words
  /** Further checks. */
  readonly more?: (project: Project) => Promise<Complaints>
}

const [pnpm, yarn, bun, bunx] = ["pnpm", "yarn", "bun", "bunx"]
  .map((name) => path.join(import.meta.dirname, "node_modules/.bin", name)) as [string, string, string, string]

const onBun = async (project: Project): Promise<Complaints> => {
  const { code, stderr, stdout } = await project.run(bunx, [
    "--bun",
    "--no-install",
    "effect-lock",
    "run",
    "a",
    "--",
    "true"
  ])
  return code === 78 && /run needs Node, and this is Bun \d/.test(stderr) ? [] : [`--bun: ${code}\n${stdout}${stderr}`]
}

const all: Readonly<Record<string, Manager>> = {
  npm: {
    add: ["npm", "install", "--no-audit", "--no-fund", "--prefer-offline"],
    runtime: ["node"],
    effectLock: ["npx", "--no-install", "effect-lock"]
  },
  pnpm: { add: [pnpm, "add"], runtime: ["node"], effectLock: [pnpm, "exec", "effect-lock"] },
  // `redis` is a required peer of @effect/platform-node. The others install peers by themselves.
  yarn: { add: [yarn, "add", "redis@5"], runtime: [yarn, "node"], effectLock: [yarn, "effect-lock"] },
  bun: { add: [bun, "add"], runtime: [bun], effectLock: [bunx, "--no-install", "effect-lock"], more: onBun }
}

/** Yarn gives each line a code. These are progress, and 0092 appears for every project with ES modules or Effect. */
const warning = /^(?!.*YN(0000|0013|0085|0092)).*(warn|YN\d{4})/i

/** An empty project in which each manager uses only npm's registry, and writes no files elsewhere. */
export const isolatedProject = async (): Promise<Project> => {
  const { folder, succeed } = emptyProject()
  const registry = (await succeed("npm", ["config", "get", "registry"])).stdout.trim()
  const home = emptyFolder()
  return projectIn(folder, {
    XDG_CACHE_HOME: home,
    XDG_DATA_HOME: home,
    XDG_STATE_HOME: home,
    pnpm_config_registry: registry,
    pnpm_config_update_notifier: "false",
    YARN_NPM_REGISTRY_SERVER: registry,
    YARN_ENABLE_TELEMETRY: "false",
    YARN_GLOBAL_FOLDER: home,
    YARN_NODE_LINKER: "pnp",
    BUN_CONFIG_REGISTRY: registry,
    BUN_INSTALL_CACHE_DIR: home,
    DO_NOT_TRACK: "1"
  })
}

const complaintsAbout = async ({ add, effectLock, more, runtime }: Manager, url: string): Promise<Complaints> => {
  const project = await isolatedProject()
  cpSync(path.join(root, "test/repo/package"), project.folder, { recursive: true })
  const succeed = async ([program, ...words]: Words, ...args: ReadonlyArray<string>) => {
    const { stderr, stdout } = await project.succeed(program, [...words, ...args])
    return stdout + stderr
  }
  const others = ["effect", "@effect/platform-node", "ioredis"].map(asTested)
  const installation = await succeed(add, `effect-lock@file:${await tarball()}`, ...others)
  const complaints = installation.split("\n").filter((line) => warning.test(line))
  for (const program of ["memory.ts", "file.ts"]) {
    const output = await succeed(runtime, program)
    if (output !== "held 1, then free\n") complaints.push(`${program}: ${output}`)
  }
  // `run` starts no command before its watchdog listens.
  complaints.push(...await complaintsAboutRun(project, effectLock, url))
  const drill = await succeed(effectLock, "drill", "--workers", "2", "--for", "10s", "--json", url)
  if (!/"handOvers":[1-9]/.test(drill)) complaints.push(`in the drill, the lock never changed hands:\n${drill}`)
  return [...complaints, ...await more?.(project) ?? []]
}

export const managers: Readonly<Record<string, () => Promise<Complaints>>> = Object.fromEntries(
  Object.entries(all).map(([name, manager]) => [name, () =>
    Effect.runPromise(Effect.scoped(
      Effect.flatMap(redisServer(), ({ url }) => Effect.promise(() => complaintsAbout(manager, url)))
    ))]
  )
)
