/**
 * `effect-lock/promises` from the packed package, on a real Redis: with `import` and `require`, on Bun, and in bundles of
 * esbuild and Vite. The project has other drivers too, and only a bundle with `fromUrl` may contain them.
 */
import { Effect } from "effect"
import { readdirSync, readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { esbuildForms } from "../../../test/repo/bundles/program.ts"
import { redisServer } from "../../../test/support/servers/RedisServer.ts"
import { type Complaints, emptyFolder, type Project, projectIn, projectWith } from "./project.ts"

const otherDrivers = ["mongodb", "@effect/sql-pg", "@nats-io/kv", "@nats-io/transport-node"]

export const promises = (): Promise<Complaints> =>
  Effect.runPromise(Effect.scoped(Effect.flatMap(redisServer(), ({ url }) => Effect.promise(() => complaintsOn(url)))))

const complaintsOn = async (url: string): Promise<Complaints> => {
  const project = await projectWith("ioredis", ...otherDrivers, "esbuild", "vite@8.4.6", "bun@1.5.0", "node@26.0.0")
  project.write("vite.config.js", "export default { ssr: { noExternal: true }, build: { sourcemap: true } }")
  const complaints: Array<string> = []
  for (const [opener, imports] of Object.entries(openers)) {
    project.write("main.js", imports + script)
    project.write("main.cjs", imports.replaceAll(/import (.*) from (.*)/g, "const $1 = require($2)") + script)
    const runs = async (name: string, where: Project, program: string, file: string) => {
      const { code, stderr, stdout } = await where.run(program, [file, url])
      if (code !== 0 || stdout + stderr !== expected) complaints.push(`${opener}, ${name}: ${code} ${stdout}${stderr}`)
    }
    for (const program of [process.execPath, "node_modules/node/bin/node", "bun"]) {
      for (const file of ["main.js", "main.cjs"]) await runs(`${program} ${file}`, project, program, file)
    }
    for (const [name, bundle] of Object.entries(bundlers)) {
      const folder = emptyFolder()
      await runs(name, projectIn(folder), process.execPath, await bundle(project, folder))
      const found = driversIn(folder).join(", ")
      const wanted = ["ioredis", ...opener === "fromUrl" ? otherDrivers : []].join(", ")
      if (found !== wanted) complaints.push(`${opener}, ${name}: the bundle has ${found}, not ${wanted}`)
    }
  }
  return complaints
}

const openers = {
  fromLayer: `
import { layer } from "effect-lock/layers/Redis"
import { fromLayer, LockContended } from "effect-lock/promises"
const open = (url) => fromLayer(layer({ url }))`,
  fromUrl: `
import { LockContended } from "effect-lock/promises"
import { fromUrl } from "effect-lock/promises/fromUrl"
const open = fromUrl`
}

// The refusal of the last call needs the runtime's async context. The script must end by itself.
const script = `
const [one, other] = [open(process.argv[2]), open(process.argv[2])]
one.withLock("k", async ({ fencingToken }) => {
  const { acquired } = await other.withLockIfAvailable("k", () => {})
  const error = await one.withLock("k", () => {}).catch((error) => error)
  console.log([typeof fencingToken, acquired, error instanceof LockContended, error.reason].join(" "))
}).finally(() => Promise.all([one.close(), other.close()]))
`

const expected = "bigint false true Self\n"

/** Bundles `main.js` into the folder, with source maps, and returns the file to start. */
type Bundler = (project: Project, folder: string) => Promise<string>

const bundlers: Readonly<Record<string, Bundler>> = {
  ...Object.fromEntries(
    Object.entries(esbuildForms).map(([form, { args, entry }]): [string, Bundler] => [
      `esbuild (${form})`,
      (project, folder) => project.succeed("esbuild", [...args, "--sourcemap", `--outdir=${folder}`]).then(() => entry)
    ])
  ),
  vite: async (project, folder) => {
    await project.succeed("vite", ["build", "--ssr", "main.js", "--outDir", folder])
    writeFileSync(path.join(folder, "package.json"), JSON.stringify({ type: "module" }))
    return "main.js"
  }
}

const driversIn = (folder: string): ReadonlyArray<string> => {
  const sources = readdirSync(folder, { encoding: "utf8", recursive: true }).filter((file) => file.endsWith(".map"))
    .flatMap((file): ReadonlyArray<string> => JSON.parse(readFileSync(path.join(folder, file), "utf8")).sources)
  return ["ioredis", ...otherDrivers].filter((name) => sources.some((file) => file.includes(`node_modules/${name}/`)))
}
