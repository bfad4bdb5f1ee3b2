/**
 * The package in bundles of esbuild, Vite and Next.js: first in a project whose only driver is ioredis, then with every
 * driver, each on its server. A bundle runs outside the project, so it must contain its drivers.
 *
 * `EFFECT_LOCK_BUNDLERS=vite,webpack` runs only the bundlers with one of these words in their name.
 */
import { Effect, type Scope } from "effect"
import { cpSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { supported } from "../../../src/backends/support/drivers/versions.ts"
import { subpaths } from "../../../test/repo/api/subpaths.ts"
import { answersIn, type Attempt, esbuildForms, held, main, programOn } from "../../../test/repo/bundles/program.ts"
import { kubernetesServer } from "../../../test/support/servers/KubernetesServer.ts"
import { redisServer } from "../../../test/support/servers/RedisServer.ts"
import { serverProcess } from "../../../test/support/servers/ServerProcess.ts"
import { presentStores, stores } from "../../../test/support/servers/stores.ts"
import { tcpAnswer } from "../../../test/support/servers/tcpAnswer.ts"
import { urls } from "../../../test/support/servers/urls.ts"
import { type Complaints, emptyFolder, type Project, projectIn, projectWith } from "./project.ts"

const tools = ["esbuild", "vite@8.4.6", "next@16.5.3", "react@19.3.1", "react-dom@19.3.1"]

export const bundles = (): Promise<Complaints> =>
  Effect.runPromise(Effect.gen(function*() {
    const project = yield* Effect.promise(() => projectWith("ioredis", ...tools))
    const modules = subpaths().flatMap(([subpath]) => /^effect-lock\/(fromUrl|layers\/.+)/.exec(subpath)?.[1] ?? [])
    project.write("main.js", main)
    project.write("app/locks/route.js", route)
    project.write("next.config.js", "export default { output: \"standalone\" }")
    project.write("everything.config.js", "export default { ssr: { noExternal: true } }")

    project.write("program.js", programOn(modules))
    const withOne = yield* inEachBundle(project, "with only ioredis", onIoredis)

    const drivers = Object.keys(supported).filter((name) => name !== "@effect/vitest")
    yield* Effect.promise(() => project.install(...drivers))
    project.write("effectRedis.js", effectRedis)
    project.write("program.js", programOn(modules, { EffectRedis: "./effectRedis.js" }))
    return [...withOne, ...yield* inEachBundle(project, "with every driver", onEveryServer)]
  }))

// -----------------------------------------------------------------------------
// programs
// -----------------------------------------------------------------------------

interface Case extends Attempt {
  readonly expected: string
}
type Cases = Effect.Effect<ReadonlyArray<Case>, unknown, Scope.Scope>

const byUrl = (url: string, expected = held): Case => ({ module: "fromUrl", options: url, expected })

const onIoredis: Cases = Effect.map(redisServer(), ({ url }) => [
  { module: "layers/Redis", options: { url }, expected: held },
  byUrl(url),
  byUrl("memory:"),
  byUrl("nats://127.0.0.1:1/locks", "the package @nats-io/kv is not installed"),
  byUrl("mongodb://127.0.0.1:1/app", "the package mongodb is not installed"),
  byUrl("postgres://127.0.0.1:1/app", "the package @effect/sql-pg is not installed"),
  byUrl("etcd://127.0.0.1:1", "the package @effect/platform-node is not installed")
])

// A URL leads to each layer but the last two.
const onEveryServer: Cases = Effect.gen(function*() {
  const absent = [
    ...urls.filter(({ isInstalled }) => !isInstalled).map(({ scheme }) => scheme),
    ...stores.filter((store) => !presentStores.includes(store)).map(({ name }) => name)
  ]
  if (absent.length > 0) console.log(`no bundle runs on ${absent.join(", ")}: node scripts/setup.mjs servers`)
  const oneOfEach = presentStores.filter((store, index, all) => all[index - 1]?.backend !== store.backend)
  const started = yield* Effect.all([
    ...urls.filter(({ isInstalled }) => isInstalled).map(({ url }) => url),
    ...oneOfEach.map(({ start, url }) => Effect.map(start, ({ port }) => url(port)))
  ], { concurrency: 2 })
  const directory = emptyFolder()
  writeFileSync(path.join(directory, "token"), "token")
  const inCluster = { directory, endpoint: (yield* kubernetesServer()).url, kubernetesNamespace: "default" }
  return [
    ...started.map((url) => byUrl(url)),
    { module: "layers/Kubernetes", make: "layerInCluster", options: inCluster, expected: held },
    { module: "EffectRedis", options: { url: (yield* redisServer()).url }, expected: held }
  ]
})

const effectRedis = `
import * as NodeRedis from "@effect/platform-node/NodeRedis"
import * as EffectRedis from "effect-lock/layers/EffectRedis"
import * as Layer from "effect/Layer"
export const layer = (options) => Layer.provide(EffectRedis.layer(), NodeRedis.layer(options))
`

const inEachBundle = (project: Project, title: string, start: Cases): Effect.Effect<Complaints, unknown> =>
  Effect.scoped(Effect.gen(function*() {
    const cases = yield* start
    const words = process.env["EFFECT_LOCK_BUNDLERS"]?.split(",") ?? [""]
    const complaints: Array<string> = []
    for (const [name, bundler] of bundlers.filter(([name]) => words.some((word) => name.includes(word)))) {
      const wrong = yield* Effect.promise(() =>
        bundler(project, cases).then(
          (answers) =>
            cases.flatMap(({ expected, module, options }, index) =>
              (expected === held ? answers[index] === held : answers[index]?.includes(expected))
                ? []
                : [`${module} ${JSON.stringify(options)} gave "${answers[index]}", not "${expected}"`]
            ),
          (error) => [String(error)]
        )
      )
      console.log(`    ${name}, ${title}: ${wrong.length === 0 ? `${cases.length} layers as expected` : "wrong"}`)
      complaints.push(...wrong.map((complaint) => `${name}, ${title}: ${complaint}`))
    }
    return complaints
  }))

// -----------------------------------------------------------------------------
// bundlers
// -----------------------------------------------------------------------------

/** Bundles the project, runs the bundle, and returns its answers. */
type Bundler = (project: Project, attempts: ReadonlyArray<Attempt>) => Promise<ReadonlyArray<string>>

const answersOf = async (folder: string, entry: string, attempts: ReadonlyArray<Attempt>) =>
  answersIn((await projectIn(folder).succeed("node", [entry, JSON.stringify(attempts)])).stdout)

const esbuild = (args: ReadonlyArray<string>, entry: string): Bundler => async (project, attempts) => {
  const folder = emptyFolder()
  await project.succeed("esbuild", [...args, `--outdir=${folder}`])
  return answersOf(folder, entry, attempts)
}

// By default, Vite leaves all packages outside of the bundle.
const vite = (hasPackages: boolean): Bundler => async (project, attempts) => {
  const folder = hasPackages ? emptyFolder() : path.join(project.folder, "dist")
  const config = hasPackages ? ["--config", "everything.config.js"] : []
  await project.succeed("vite", ["build", "--ssr", "main.js", "--outDir", folder, ...config])
  writeFileSync(path.join(folder, "package.json"), readFileSync(path.join(project.folder, "package.json")))
  return answersOf(folder, "main.js", attempts)
}

const route = `
import { attempt } from "../../program.js"
export const POST = async (request) => Response.json(await attempt(await request.json()))
`

const next = (...flags: ReadonlyArray<string>): Bundler => async (project, attempts) => {
  const env = { NEXT_TELEMETRY_DISABLED: "1" }
  rmSync(path.join(project.folder, ".next"), { recursive: true, force: true })
  await project.succeed("next", ["build", ...flags], env)
  const folder = emptyFolder()
  cpSync(path.join(project.folder, ".next/standalone"), folder, { recursive: true, verbatimSymlinks: true })
  return Effect.runPromise(Effect.scoped(Effect.flatMap(
    serverProcess({
      name: "next",
      command: ({ port }) => ["env", `PORT=${port}`, process.execPath, path.join(folder, "server.js")],
      env: { ...env, HOSTNAME: "127.0.0.1" },
      answers: (port) => Effect.map(tcpAnswer(port, "GET / HTTP/1.0\r\n\r\n"), (answer) => answer.startsWith("HTTP"))
    }),
    ({ port }) =>
      Effect.promise(async () => {
        const response = await fetch(`http://127.0.0.1:${port}/locks`, {
          method: "POST",
          body: JSON.stringify(attempts)
        })
        if (!response.ok) throw new Error(`the route answered ${response.status}`)
        return await response.json() as ReadonlyArray<string>
      })
  )))
}

const bundlers: ReadonlyArray<readonly [name: string, Bundler]> = [
  ...Object.entries(esbuildForms).map(([form, { args, entry }]) =>
    [`esbuild (${form})`, esbuild(args, entry)] as const
  ),
  ["vite", vite(false)],
  ["vite (noExternal)", vite(true)],
  ["next (turbopack)", next()],
  ["next (webpack)", next("--webpack")]
]
