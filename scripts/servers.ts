/**
 * The second half of `npm run test:servers`: the tests of each backend on servers that `npm test` does not have, newer ones
 * mostly. They come from conda-forge, so the machine needs micromamba.
 *
 *   npm run test:servers                          every server
 *   npm run test:servers -- --server valkey,postgres
 */
import { spawnSync } from "node:child_process"
import { existsSync } from "node:fs"
import * as path from "node:path"
import { flagsOf } from "./flags.ts"

interface Server {
  readonly conda: string
  readonly program: string
  /** How the tests are told of it. */
  readonly env: (bin: string) => Readonly<Record<string, string>>
  readonly tests: ReadonlyArray<string>
}

const onRedis = [
  "test/backends/redis",
  "test/backends/redlock"
]
const inSql = ["test/backends/sql"]

const servers: Readonly<Record<string, Server>> = {
  redis: {
    conda: "redis-server",
    program: "redis-server",
    env: (bin) => ({ EFFECT_LOCK_REDIS_SERVER: path.join(bin, "redis-server") }),
    tests: onRedis
  },
  valkey: {
    conda: "valkey-server",
    program: "valkey-server",
    env: (bin) => ({ EFFECT_LOCK_REDIS_SERVER: path.join(bin, "valkey-server") }),
    tests: onRedis
  },
  postgres: {
    conda: "postgresql",
    program: "postgres",
    env: (bin) => ({ PATH: `${bin}${path.delimiter}${process.env["PATH"]}` }),
    tests: inSql
  },
  mysql: {
    conda: "mysql-server",
    program: "mysqld",
    env: (bin) => ({ EFFECT_LOCK_MYSQLD: path.join(bin, "mysqld") }),
    tests: inSql
  }
}

const root = path.join(import.meta.dirname, "..")

/** The folder of its programs, installed if need be. */
const install = (name: string, { conda, program }: Server): string => {
  const folder = path.join(root, "node_modules/.servers-newest", name)
  const bin = path.join(folder, "bin")
  if (existsSync(path.join(bin, program))) return bin
  const channel = ["--override-channels", "--channel", "conda-forge"]
  const { error, status } = spawnSync("micromamba", [
    "create",
    "--yes",
    "--quiet",
    "--prefix",
    folder,
    ...channel,
    conda
  ], {
    stdio: ["ignore", "ignore", "inherit"]
  })
  if (error !== undefined || status !== 0) throw new Error(`${conda} could not be installed with micromamba`)
  return bin
}

const { server } = flagsOf(import.meta.filename, { server: { type: "string", default: Object.keys(servers).join() } })
const failed: Array<string> = []
for (const name of server.split(",")) {
  const wanted = servers[name]
  if (wanted === undefined) throw new Error(`--server: one or more of ${Object.keys(servers).join(", ")}, not ${name}`)
  const bin = install(name, wanted)
  const version = spawnSync(path.join(bin, wanted.program), ["--version"], { encoding: "utf8" }).stdout.trim()
  console.log(`\n--- ${version}`)
  const { status } = spawnSync("npx", ["vitest", "run", "--project", "shared", ...wanted.tests], {
    cwd: root,
    stdio: "inherit",
    env: { ...process.env, ...wanted.env(bin) }
  })
  if (status !== 0) failed.push(version)
}
console.log(failed.length === 0 ? "\nall passed" : `\nfailed on ${failed.join("; ")}`)
process.exitCode = failed.length === 0 ? 0 : 1
