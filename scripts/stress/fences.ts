// `npm run stress -- fences`: six processes increment a counter under one lock, and sometimes pause past their ttl. It
// counts the lost updates for each way of checking the fencing token, and prints a table.
//
//   --resource redis,sqlite    only these; also postgres, mysql, http
//   --rounds 30                increments of each process
//   --ttl 300                  in milliseconds
import { NodeServices } from "@effect/platform-node"
import { Effect, type Scope } from "effect"
import * as path from "node:path"
import { makeTables, serveCounter } from "../../test/fences/counters.ts"
import { crew, folder, type When } from "../../test/fences/trial.ts"
import { clientOf } from "../../test/support/backends/sqlClients.ts"
import { mariadbServer } from "../../test/support/servers/MariadbServer.ts"
import { hasPostgres, postgresServer } from "../../test/support/servers/PostgresServer.ts"
import { redisServer } from "../../test/support/servers/RedisServer.ts"
import { isInstalled } from "../../test/support/servers/ServerProcess.ts"
import { flagsOf } from "../flags.ts"

interface Resource {
  readonly kind: string
  readonly name: string
  readonly isThere: boolean
  readonly location: Effect.Effect<string, unknown, Scope.Scope>
}

const withTables = (kind: string, location: Effect.Effect<string, unknown, Scope.Scope>) =>
  Effect.tap(location, (location) => makeTables(clientOf(kind, location, 10_000)))

const resources: ReadonlyArray<Resource> = [
  {
    kind: "postgres",
    name: "PostgreSQL",
    isThere: hasPostgres,
    location: withTables("postgres", Effect.map(postgresServer(), ({ port }) => `${port}/postgres`))
  },
  {
    kind: "mysql",
    name: "MariaDB",
    isThere: isInstalled("mariadbd"),
    location: withTables("mysql", Effect.map(mariadbServer(), ({ port }) => `${port}/mysql`))
  },
  {
    kind: "sqlite",
    name: "SQLite",
    isThere: true,
    location: withTables("sqlite", Effect.map(folder, (folder) => path.join(folder, "counter.db")))
  },
  {
    kind: "redis",
    name: "Redis",
    isThere: isInstalled("redis-server"),
    location: Effect.map(redisServer(), ({ port }) => String(port))
  },
  { kind: "http", name: "an HTTP server", isThere: true, location: Effect.map(serveCounter, ({ url }) => url) }
]

const ways: ReadonlyArray<When> = ["never", "write", "read"]

const main = async (): Promise<number> => {
  const values = flagsOf(import.meta.filename, {
    resource: { type: "string" },
    rounds: { type: "string", default: "30" },
    ttl: { type: "string", default: "300" }
  })
  const kinds = values.resource?.split(",") ?? resources.map(({ kind }) => kind)
  const chosen = resources.filter(({ kind }) => kinds.includes(kind))
  if (chosen.length < kinds.length) {
    console.error(`--resource takes one or more of: ${resources.map(({ kind }) => kind).join(", ")}`)
    return 2
  }
  let isAsExpected = true
  const lines: Array<string> = []
  for (const { isThere, kind, name, location } of chosen) {
    if (!isThere) {
      console.log(`${name} is left out: it is not installed`)
      continue
    }
    const outcomes = await Effect.gen(function*() {
      const { run } = yield* crew(kind, yield* location, Number(values.ttl))
      return yield* Effect.forEach(ways, (when) => {
        // A control proves nothing until it loses an update, so it repeats up to ten times.
        let runs = 0
        return run(when, Number(values.rounds), ({ lost }) => when === "read" || lost > 0 || ++runs === 10)
      })
    }).pipe(Effect.scoped, Effect.provide(NodeServices.layer), Effect.runPromise)
    isAsExpected &&= outcomes.every(({ lost }, i) => ways[i] === "read" ? lost === 0 : lost > 0)
    const cells = outcomes.map(({ acknowledged, lost }) => `${lost === 0 ? "0" : `**${lost}**`} of ${acknowledged}`)
    lines.push(`| ${[name, ...cells, outcomes[2]!.refused].join(" | ")} |`)
    console.log(lines.at(-1))
  }
  const heads = [
    "lost updates in",
    "no fence",
    "token shown with the write",
    "token shown before the first read",
    "refused then"
  ]
  console.log(["", `| ${heads.join(" | ")} |`, `|${"---|".repeat(heads.length)}`, ...lines, ""].join("\n"))
  console.log(isAsExpected ? "as expected" : "FAILED: the last way must lose nothing, and the others something")
  return isAsExpected ? 0 : 1
}

process.exitCode = await main()
