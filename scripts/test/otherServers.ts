/** The last part of `npm run test:full`: the tests of Redis and SQL on the newest servers of conda-forge. */
import { spawnSync } from "node:child_process"
import { existsSync } from "node:fs"
import * as path from "node:path"
import { modules } from "../setup/dependencies.mjs"
import { fromConda, type Program } from "../setup/programs.ts"
import type { Results } from "../steps.ts"
import { type Run, vitest } from "./vitest.ts"

interface Server {
  readonly conda: string
  readonly program: string
  /** The variables that make the tests start this program. */
  readonly env: (program: string) => Readonly<Record<string, string>>
  readonly tests: RegExp
}

const onRedis = {
  env: (program: string) => ({ EFFECT_LOCK_REDIS_SERVER: program }),
  tests: /^test\/backends\/(redis|redlock)\//
}
const inSql = /^test\/backends\/sql\//

export const otherServers: Readonly<Record<string, Server>> = {
  redis: { conda: "redis-server", program: "redis-server", ...onRedis },
  valkey: { conda: "valkey-server", program: "valkey-server", ...onRedis },
  postgres: {
    conda: "postgresql",
    program: "postgres",
    env: (program) => ({ PATH: `${path.dirname(program)}${path.delimiter}${process.env["PATH"]}` }),
    tests: inSql
  },
  mysql: { conda: "mysql-server", program: "mysqld", env: (program) => ({ EFFECT_LOCK_MYSQLD: program }), tests: inSql }
}

const folderOf = (name: string): string => `.servers-newest/${name}`

export const programOf = (name: string): Program =>
  fromConda(otherServers[name]!.program, otherServers[name]!.conda, folderOf(name))

export const onOtherServer = async (name: string, run: Run): Promise<Results> => {
  const { env, program, tests } = otherServers[name]!
  const file = path.join(modules, folderOf(name), "bin", program)
  const files = run.files.filter((each) => tests.test(each))
  if (files.length === 0 || !existsSync(file)) {
    return { passed: 0, failures: [], skipped: files.map((each) => `${each} > on the newest ${name}`) }
  }
  console.log(`\n${spawnSync(file, ["--version"], { encoding: "utf8" }).stdout.trim()}`)
  const args = [...run.args, "--project=shared", "--project=alone"]
  return vitest({ files, args, env: { ...run.env, ...env(file) }, label: `newest ${name}` })
}
