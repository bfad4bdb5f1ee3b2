/** The commands of the page for operators show who holds a lock, and free it. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, FileSystem, Option, type Scope } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as Etcd from "effect-lock/layers/Etcd"
import * as File from "effect-lock/layers/File"
import * as Memcached from "effect-lock/layers/Memcached"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import * as Sql from "effect-lock/layers/Sql"
import { FetchHttpClient } from "effect/http"
import { readFileSync } from "node:fs"
import { hostname } from "node:os"
import * as path from "node:path"
import { mysqlClient, on, type Open, postgresClient, sqliteClient } from "../../backends/sql/clients.ts"
import { blocksOf } from "../../repo/documentation/CodeBlock.ts"
import { run } from "../../support/command.ts"
import { etcdServer } from "../../support/servers/EtcdServer.ts"
import { mariadbServer } from "../../support/servers/MariadbServer.ts"
import { memcachedServer } from "../../support/servers/MemcachedServer.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { tcpAnswer } from "../../support/servers/tcpAnswer.ts"

const page = "docs/operations.md"
const commands = blocksOf(page, readFileSync(path.join(import.meta.dirname, "../../..", page), "utf8"))
  .filter(({ info }) => info === "text")
  .map(({ code }) => code.trimEnd().split("\n"))

const namespace = "billing"

interface Server {
  readonly service: LockBackend["Service"]
  /** Runs a command as an operator would, and returns its output. */
  readonly type: (command: string) => Effect.Effect<string>
}

const shell = (command: string, cwd = "/") =>
  Effect.promise(async () => {
    const { code, stderr, stdout } = await run("sh", ["-c", command], { cwd })
    assert.strictEqual(code, 0, `${command}: ${stderr}`)
    return stdout
  })

const sqlOn = (open: Open) =>
  Effect.gen(function*() {
    const client = yield* open
    yield* on(client)(Sql.migrate())
    const service = yield* on(client)(Sql.make({ namespace }))
    return {
      service,
      type: (command: string) =>
        Effect.map(
          Effect.orDie(client.unsafe(command)),
          (rows) => JSON.stringify(rows, (_, value) => value?.type === "Buffer" ? Buffer.from(value).toString() : value)
        )
    }
  })

const servers: ReadonlyArray<
  readonly [
    name: string,
    program: string | true,
    words: string,
    start: Effect.Effect<Server, unknown, Scope.Scope | FileSystem.FileSystem>
  ]
> = [
  [
    "files",
    true,
    "g*",
    Effect.gen(function*() {
      const fs = yield* FileSystem.FileSystem
      const directory = path.join(yield* fs.makeTempDirectoryScoped(), "locks")
      const service = yield* Effect.provide(File.make({ directory, namespace }), NodeServices.layer)
      return { service, type: (command) => shell(command, directory) }
    })
  ],
  [
    "Redis",
    "redis-cli",
    "redis-cli",
    Effect.gen(function*() {
      const { port, url } = yield* redisServer()
      const type = (command: string) => shell(command.replace("redis-cli", `redis-cli -p ${port}`))
      return { service: yield* Redis.make({ url, namespace }), type }
    })
  ],
  [
    "Redlock",
    "redis-cli",
    "redis-cli",
    Effect.gen(function*() {
      const masters = yield* Effect.all([redisServer(), redisServer(), redisServer()], { concurrency: "unbounded" })
      const name = /`(effect-lock:redlock:[^`]*)`/.exec(readFileSync(page, "utf8"))?.[1] ?? assert.fail()
      const type = (command: string) =>
        Effect.map(
          Effect.forEach(
            masters,
            ({ port }) => shell(command.replace("redis-cli", `redis-cli -p ${port}`).replace(/'.*'/, `'${name}'`))
          ),
          (said) => said.join("")
        )
      const nodes = masters.map(({ url }) => url)
      return {
        service: yield* Redlock.make({ nodes, namespace, restartGuard: false, perNodeTimeout: "20 seconds" }),
        type
      }
    })
  ],
  [
    "etcd",
    "etcd",
    "etcdctl",
    Effect.gen(function*() {
      const { url } = yield* etcdServer()
      // `etcdctl` is a separate package, so the test sends its request.
      const type = (command: string) =>
        Effect.promise(async () => {
          const [, verb, key = ""] = command.split(" ")
          const body = JSON.stringify({ key: Buffer.from(key).toString("base64") })
          const way = verb === "get" ? "range" : "deleterange"
          const reply = await (await fetch(`${url}/v3/kv/${way}`, { method: "POST", body })).json() as {
            readonly kvs?: ReadonlyArray<{ readonly value: string }>
          }
          return Buffer.from(reply.kvs?.[0]?.value ?? "", "base64").toString()
        })
      return {
        service: yield* Effect.provide(Etcd.make({ endpoints: [url], namespace }), FetchHttpClient.layer),
        type
      }
    })
  ],
  [
    "Memcached",
    "memcached",
    "mg ",
    Effect.gen(function*() {
      const { port } = yield* memcachedServer()
      const service = yield* Memcached.make({ host: "127.0.0.1", port, namespace })
      return { service, type: (command) => tcpAnswer(port, `${command}\r\n`) }
    })
  ],
  [
    "PostgreSQL",
    hasPostgres ? true : "postgres",
    "SELECT",
    Effect.flatMap(postgresServer(), ({ port }) => sqlOn(postgresClient(port)))
  ],
  ["MariaDB", "mariadbd", "SELECT", Effect.flatMap(mariadbServer(), ({ port }) => sqlOn(mysqlClient(port)))],
  [
    "SQLite",
    true,
    "SELECT",
    Effect.gen(function*() {
      const fs = yield* FileSystem.FileSystem
      return yield* sqlOn(sqliteClient(path.join(yield* fs.makeTempDirectoryScoped(), "locks.db")))
    })
  ]
]

describe("the runbook for a stuck lock", { concurrent: true }, () => {
  for (const [name, program, words, start] of servers) {
    it.live.skipIf(program !== true && !isInstalled(program))(
      `the documented commands show the holder and free the lock on ${name}`,
      () =>
        Effect.scoped(Effect.gen(function*() {
          const { service, type } = yield* start
          const [look = "", ...free] = commands.find(([first = ""]) => first.includes(words)) ?? assert.fail(words)
          const key = "invoices/2026-11"
          const next = Lock.guardIfAvailable(Effect.void, key).pipe(Effect.provideService(LockBackend, service))
          // Another process's.
          const reply = yield* service.tryAcquire({
            ...{
              key,
              ownerId: "a".repeat(32),
              ttl: Duration.minutes(5),
              willWait: false,
              budget: Duration.minutes(1)
            },
            metadata: service.defaults!.metadata as Readonly<Record<string, string>>
          })
          assert.strictEqual(reply._tag, "Acquired")
          const shown = yield* type(look)
          assert.include(shown, "a".repeat(32))
          assert.include(shown, hostname())
          assert.include(shown, String(process.pid))
          yield* type(free.at(-1)!)
          assert.isTrue(Option.isSome(yield* next))
        })).pipe(Effect.provide(NodeServices.layer))
    )
  }
})
