/** Cold starts: the processor time that a new process spends until it holds its first lock on Redis. */
import { Effect } from "effect"
import { execFile } from "node:child_process"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { fileURLToPath } from "node:url"
import { promisify } from "node:util"
import { temporaryFolder } from "../../src/cli/drill/temporaryFolder.ts"
import { redisServer } from "../../test/support/servers/RedisServer.ts"
import type { Role } from "../harness/Contestant.ts"
import { type Bundle, bundler } from "../harness/esbuild.ts"
import { medianOfThree } from "../harness/repeated.ts"
import { measure } from "../harness/statistics.ts"
import { type Row, type Table, values } from "../harness/Table.ts"
import type { Suite } from "./Suite.ts"

const root = fileURLToPath(new URL("../../", import.meta.url))

interface Program {
  readonly name: string
  readonly role: Role
  /** Where its imports are resolved from. */
  readonly folder: string
  /** Calls `report()` while it holds the lock, and then releases the lock and ends. */
  readonly code: string
}

const report = `const report = () => {
  const { system, user } = process.cpuUsage()
  console.log((system + user) / 1000)
}`

const programs: ReadonlyArray<Program> = [
  {
    name: "ioredis, SET NX PX",
    role: "floor",
    folder: root,
    code: `
      import { Redis } from "ioredis"
      const client = new Redis(process.env.REDIS_URL)
      if (await client.set("cold", "owner", "PX", 10000, "NX")) report()
      await client.del("cold")
      client.disconnect()`
  },
  {
    name: "effect-lock",
    role: "effect-lock",
    folder: root,
    code: `
      import { Effect } from "effect"
      import { Lock } from "effect-lock"
      import * as RedisLock from "effect-lock/layers/Redis"
      const locks = RedisLock.layer({ url: process.env.REDIS_URL })
      await Effect.runPromise(Effect.sync(report).pipe(Lock.guard("cold"), Effect.provide(locks)))`
  },
  {
    name: "redis-semaphore",
    role: "peer",
    folder: path.join(root, "bench/peers"),
    code: `
      import { Redis } from "ioredis"
      import { Mutex } from "redis-semaphore"
      const client = new Redis(process.env.REDIS_URL)
      const mutex = new Mutex(client, "cold")
      await mutex.acquire()
      report()
      await mutex.release()
      client.disconnect()`
  }
]

/** One way to start a program, and the milliseconds of its runs so far. */
interface Start {
  readonly name: string
  readonly role: Role
  readonly cwd: string
  readonly args: ReadonlyArray<string>
  readonly times: Array<number>
}

/** Drivers call `require`, which an ES module lacks. */
const banner = "const require = process.getBuiltinModule('node:module').createRequire(import.meta.url);\n"

const startsOf = async (bundle: Bundle | undefined, bundles: string): Promise<ReadonlyArray<Start>> => {
  const starts: Array<Start> = []
  for (const [index, { code, folder, name, role }] of programs.entries()) {
    const source = `${report}\n${code}`
    starts.push({ name, role, cwd: folder, args: ["--input-type=module", "--eval", source], times: [] })
    if (bundle === undefined) continue
    const file = path.join(bundles, `${index}.mjs`)
    writeFileSync(file, `${banner}${(await bundle(source, folder, [])).toString()}`)
    starts.push({ name: `${name}, bundled`, role, cwd: bundles, args: [file], times: [] })
  }
  return starts
}

const processorTime = async ({ args, cwd }: Start, url: string): Promise<number> => {
  // No other variable is passed on, so that no process has a compile cache.
  const env = { REDIS_URL: url }
  const { stdout } = await promisify(execFile)(process.execPath, [...process.execArgv, ...args], { cwd, env })
  return Number.parseFloat(stdout)
}

const rowOf = ({ name, role, times }: Start): Row => ({
  name,
  role,
  status: "measured",
  values: values({ cpu: measure(times) })
})

export const cold: Suite = {
  name: "cold",
  programs: ["redis-server"],
  run: (effort, log) =>
    Effect.gen(function*() {
      log("Cold starts")
      const { url } = yield* redisServer()
      const bundles = yield* temporaryFolder("cold")
      const starts = yield* Effect.promise(async () => startsOf(await bundler(), bundles))
      const rounds = 3 * effort.imports
      // Alternate, so that a disturbance affects all. The first round fills the system's caches.
      for (let round = 0; round <= rounds; round++) {
        for (const start of starts) {
          const time = yield* Effect.promise(() => processorTime(start, url))
          if (round > 0) start.times.push(time)
        }
      }
      const table: Table = {
        id: "cold",
        title: "Cold starts on Redis",
        about: `CPU time from the start of a process until it holds its first lock. ${rounds} processes each, run `
          + "alternately with a warm file cache. A bundle is minified by esbuild, and includes the driver.",
        columns: [{ id: "cpu", title: "CPU time", unit: "ms", digits: 0 }],
        rows: starts.map(rowOf),
        charts: []
      }
      return [table]
    }).pipe((run) => medianOfThree(run, log))
}
