/** How long the callers of one process wait while the callers of another process never stop asking. */
import { Effect, type Scope } from "effect"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { etcdServer } from "../../test/support/servers/EtcdServer.ts"
import { GcsServer } from "../../test/support/servers/GcsServer.ts"
import { kubernetesServer } from "../../test/support/servers/KubernetesServer.ts"
import { evictingMemcachedServer } from "../../test/support/servers/MemcachedServer.ts"
import { postgresProgram, postgresServer } from "../../test/support/servers/PostgresServer.ts"
import { redisServer } from "../../test/support/servers/RedisServer.ts"
import { isInstalled } from "../../test/support/servers/ServerProcess.ts"
import type { Location } from "../harness/Contestant.ts"
import { atDistance, isAtDistance } from "../harness/distance.ts"
import type { Effort } from "../harness/Effort.ts"
import { exactly } from "../harness/statistics.ts"
import { type Row, type Table, values } from "../harness/Table.ts"
import { describeWarmUp } from "../harness/warmUp.ts"
import { attempt, entries, type Entry, only, type Suite } from "./Suite.ts"
import { measureVisitor } from "./visitor.ts"

/** The callers of the process that never stops. */
const queue = 10
const work = 1
/** The other process's caller rests up to this many milliseconds between two locks. */
const rest = 40

interface Kind {
  readonly name: string
  /** How a waiter learns that the lock is free. */
  readonly waits: "in the server's queue" | "told, without a queue" | "polling"
  readonly module: string
  /** The contestant whose variants are measured, if it is not "effect-lock". */
  readonly contestant?: string
  readonly program?: string
  readonly location: Effect.Effect<Location, unknown, Scope.Scope>
}

const folder = Effect.acquireRelease(
  Effect.sync(() => ({ directory: mkdtempSync(path.join(tmpdir(), "effect-lock-bench-")) })),
  ({ directory }) => Effect.sync(() => rmSync(directory, { recursive: true, force: true }))
)

const kinds: ReadonlyArray<Kind> = [
  {
    name: "Redis",
    waits: "in the server's queue",
    module: "contestants/redis.ts",
    program: "redis-server",
    location: Effect.map(redisServer(), ({ url }) => ({ url }))
  },
  {
    name: "PostgreSQL, listen",
    waits: "in the server's queue",
    module: "contestants/postgres.ts",
    contestant: "effect-lock, listening",
    program: postgresProgram,
    location: Effect.map(postgresServer("fsync=on"), ({ port }) => ({
      url: `postgres://postgres@127.0.0.1:${port}/postgres`
    }))
  },
  {
    name: "etcd",
    waits: "told, without a queue",
    module: "contestants/etcd.ts",
    program: "etcd",
    location: Effect.map(etcdServer(), ({ url }) => ({ url }))
  },
  {
    name: "Kubernetes",
    waits: "told, without a queue",
    module: "contestants/kubernetes.ts",
    location: Effect.map(kubernetesServer(), ({ url }) => ({ url }))
  },
  { name: "files", waits: "told, without a queue", module: "contestants/file.ts", location: folder },
  {
    name: "Memcached",
    waits: "polling",
    module: "contestants/memcached.ts",
    program: "memcached",
    location: Effect.map(evictingMemcachedServer(), ({ port }) => ({ port }))
  },
  {
    name: "Cloud Storage",
    waits: "polling",
    module: "contestants/gcs.ts",
    location: Effect.map(new GcsServer().listen, (url) => ({ url }))
  },
  { name: "SQLite", waits: "polling", module: "contestants/sqlite.ts", location: folder }
]

/** The names of each backend's contestants for the two ways. */
const waysOf = ({ contestant = "effect-lock" }: Kind) =>
  [
    { title: "one by one", name: `${contestant}, handOver: false` },
    { title: "handed over", name: contestant }
  ] as const

const find = (all: ReadonlyArray<Entry>, name: string): Entry => {
  const found = all.find((entry) => entry.name === name)
  if (found === undefined) throw new Error(`there is no ${name}`)
  return found
}

const beside = async (kind: Kind, location: Location, effort: Effort, log: (line: string) => void) => {
  const all = await entries(kind.module)
  const rows: Array<Row> = []
  let longestAlone = Number.NaN
  for (const { name, title } of waysOf(kind)) {
    const { contestant, module } = find(all, name)
    const entry = { module, name, wanted: true, contestant: { ...contestant, name: `${kind.name}: ${title}` } }
    rows.push(
      await attempt(entry, log, async () => {
        const { perSecond, violations, visits, wait } = await measureVisitor({
          contestant: { module, name },
          duration: effort.fairness,
          effort,
          location,
          looping: queue,
          rest,
          work
        })
        const longest = wait(1)
        const times = longest / longestAlone
        longestAlone = longest
        return {
          violations,
          values: values({
            wait50: exactly(wait(0.5)),
            wait99: exactly(wait(0.99)),
            longest: exactly(longest),
            times: Number.isFinite(times) ? exactly(times) : undefined,
            own: exactly(visits / effort.fairness * 1000),
            perSecond: exactly(perSecond)
          })
        }
      })
    )
  }
  return rows
}

export const fairness: Suite = {
  name: "fairness",
  programs: [],
  run: (effort, log) =>
    Effect.gen(function*() {
      log("One process competing with a busy process")
      const rows: Array<Row> = []
      for (const kind of kinds) {
        if (only.size > 0 && !only.has(kind.name)) continue
        if (isAtDistance() && kind.location === folder) continue
        if (kind.program !== undefined && !isInstalled(kind.program)) {
          log(`  ${kind.name}: left out, the machine has no ${kind.program}`)
          continue
        }
        const measured = Effect.flatMap(
          Effect.flatMap(Effect.orDie(kind.location), atDistance),
          (location) => Effect.promise(() => beside(kind, location, effort, log))
        )
        rows.push(...(yield* Effect.scoped(measured)))
      }
      const table: Table = {
        id: "fairness",
        title: "One process competing with a busy process",
        about: `${queue} callers in one process acquire a lock in a tight loop. A caller in another process `
          + `competes with them, holds it for ${work} ms as they do, and sleeps for up to ${rest} ms. ${
            effort.fairness / 1000
          } s each. The table shows that caller's waits, including any unfinished one. Each holder `
          + "in the first process either releases the lock (one by one) or passes it to the next local caller "
          + "(`handOver`). "
          + describeWarmUp(effort.contendedWarmUp),
        columns: [
          { id: "wait50", title: "wait p50", unit: "ms", digits: 1 },
          { id: "wait99", title: "wait p99", unit: "ms", digits: 0 },
          { id: "longest", title: "longest wait", unit: "ms", digits: 0 },
          { id: "times", title: "longest wait, × one by one", unit: "", digits: 1 },
          { id: "own", title: "its locks per second", unit: "/s", digits: 1, best: "highest" },
          { id: "perSecond", title: "locks per second of both", unit: "/s", digits: 0, best: "highest" }
        ],
        rows,
        charts: [{ column: "longest", scale: "logarithmic" }]
      }
      return [table]
    })
}
