/** A password changes under a waiter, and its client learns the new one later: on Redis, Redlock and SQL. */
import { NodeRedis } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Redacted, type Scope } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as EffectRedis from "effect-lock/layers/EffectRedis"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import * as Sql from "effect-lock/layers/Sql"
import { Redis as Driver } from "ioredis"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { isInstalled, operations, start } from "../support/backends/redisLocks.ts"
import { locksOn, mysqlClient, on, postgresClient } from "../support/backends/sqlClients.ts"
import { immediately } from "../support/immediately.ts"
import { mariadbServer } from "../support/servers/MariadbServer.ts"
import { hasPostgres, postgresServer } from "../support/servers/PostgresServer.ts"
import { until } from "../support/until.ts"

type Opened = Effect.Effect<LockBackend["Service"], unknown, Scope.Scope>

/** A server with a user whose password works at first. */
interface Account {
  /** A backend that logs in as the user. */
  readonly open: Opened
  /** The password stops working, and the user's connections end. */
  readonly expire: Effect.Effect<unknown, unknown>
  /** The client gets the new password. If it can't, the server takes the old one again. */
  readonly renew: Effect.Effect<unknown, unknown>
  /** The user may no longer take locks. */
  readonly forbid: Effect.Effect<unknown, unknown>
}

const host = "127.0.0.1"

const redis = (open: (port: number, password: () => string) => Opened, isFixed = false) =>
  Effect.gen(function*() {
    const { server, visitor: { call } } = yield* start()
    let password = "old"
    yield* call("ACL", "SETUSER", "app", "on", ">old", "allkeys", "+@all")
    // Redis 6.0 has no rules for channels.
    yield* Effect.exit(call("ACL", "SETUSER", "app", "allchannels"))
    return {
      open: open(server.port, () => password),
      expire: Effect.andThen(call("ACL", "SETUSER", "app", "<old", ">new"), call("CLIENT", "KILL", "USER", "app")),
      renew: isFixed ? call("ACL", "SETUSER", "app", ">old") : Effect.sync(() => password = "new"),
      forbid: call("ACL", "SETUSER", "app", "-eval", "-evalsha")
    }
  })

const own = (port: number) => ({ host, port, username: "app", password: "old" })

const usersClient = (port: number, password: () => string): Opened =>
  Effect.flatMap(
    Effect.acquireRelease(
      Effect.sync(() => {
        const client = new Driver({ ...own(port), lazyConnect: true, retryStrategy: () => 20 })
        return client.on("error", () => {}).on("reconnecting", () => client.options.password = password())
      }),
      (client) => Effect.sync(() => client.disconnect())
    ),
    (client) => Redis.make({ client })
  )

const effectRedis = (port: number, password: () => string): Opened => {
  const credentials = () => Promise.resolve({ username: "app", password: password() })
  const service = NodeRedis.layer({
    url: `redis://${host}:${port}`,
    credentialsProvider: { type: "async-credentials-provider", credentials }
  })
  return Effect.flatMap(Layer.build(service), (context) => Effect.provideContext(EffectRedis.make(), context))
}

const postgres = Effect.gen(function*() {
  const { directory, port } = yield* postgresServer()
  const admin = yield* postgresClient(port)
  writeFileSync(
    path.join(directory, "data/pg_hba.conf"),
    `host all postgres ${host}/32 trust\nhost all all ${host}/32 md5\n`
  )
  yield* on(admin)(Sql.migrate())
  yield* admin`CREATE ROLE app LOGIN PASSWORD 'old'`
  yield* admin`GRANT ALL ON effect_lock TO app`
  yield* admin`SELECT pg_reload_conf()`
  const withoutPassword = Effect.flatMap(postgresClient(port, { username: "app" }), (sql) => sql`SELECT 1`)
  yield* until("it asks for passwords", Effect.isFailure(Effect.scoped(withoutPassword)))
  let password = "old"
  const login = { username: "app", password: Effect.sync(() => Redacted.make(password)) }
  return {
    open: Effect.flatMap(postgresClient(port, login), (client) => locksOn(client)),
    expire: Effect.andThen(
      admin`ALTER ROLE app PASSWORD 'new'`,
      admin`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'`
    ),
    renew: Effect.sync(() => password = "new"),
    forbid: admin`REVOKE ALL ON effect_lock FROM app`
  }
})

const mariadb = Effect.gen(function*() {
  const { port } = yield* mariadbServer()
  const admin = yield* mysqlClient(port)
  yield* on(admin)(Sql.migrate())
  yield* admin`CREATE USER app IDENTIFIED BY 'old'`
  yield* admin`GRANT SELECT, INSERT, UPDATE ON mysql.effect_lock TO app`
  const client = yield* mysqlClient(port, { username: "app", password: Redacted.make("old") })
  return {
    open: locksOn(client),
    expire: Effect.andThen(admin`ALTER USER app IDENTIFIED BY 'new'`, admin.unsafe("KILL USER app").unprepared),
    renew: admin`ALTER USER app IDENTIFIED BY 'old'`,
    forbid: admin`REVOKE INSERT, UPDATE ON mysql.effect_lock FROM app`
  }
})

const hasRedis = isInstalled("redis-server")

const accounts: ReadonlyArray<readonly [string, isThere: boolean, Effect.Effect<Account, unknown, Scope.Scope>]> = [
  ["Redis", hasRedis, redis((port) => Redis.make({ options: own(port) }), true)],
  ["Redis with the user's client", hasRedis, redis(usersClient)],
  ["Effect's Redis service", hasRedis, redis(effectRedis)],
  [
    "Redlock",
    hasRedis,
    redis((port) => Redlock.make({ nodes: [{ options: own(port) }], restartGuard: false, perNodeTimeout: 3000 }), true)
  ],
  ["PostgreSQL", hasPostgres, postgres],
  ["MariaDB", isInstalled("mariadbd"), mariadb]
]

const replyOf = (backend: LockBackend["Service"], key: string) =>
  Effect.match(operations(backend).tryAcquire("probe", { key }), {
    onSuccess: ({ _tag }) => _tag,
    onFailure: ({ reason }) => `${reason._tag}: ${reason.detail}`
  })

describe.concurrent("a rotated password", () => {
  for (const [name, isThere, account] of accounts) {
    it.live.skipIf(!isThere)(
      `${name} retries a password that has worked before, but not another password or a missing permission`,
      () =>
        Effect.gen(function*() {
          const { expire, forbid, open, renew } = yield* account
          const [backend, unused] = [yield* open, yield* open]
          const untilReply = (backend: LockBackend["Service"], key: string, expected: RegExp) =>
            until(String(expected), replyOf(backend, key), (reply) => expected.test(reply))
          yield* untilReply(backend, "first", /^Acquired/)
          yield* expire
          yield* untilReply(
            backend,
            "first",
            /^(Unauthorized: |Unreachable: .* is not connected: )the credentials have worked, but fail now/
          )
          yield* untilReply(unused, "first", /^Unauthorized: (?!the credentials have worked)/)
          const waiter = yield* Lock.guard(Effect.succeed("served"), "k", { outageBudget: "5 minutes" }).pipe(
            Effect.provideService(LockBackend, backend),
            Effect.forkChild(immediately)
          )
          // A caller with a short budget gives up meanwhile.
          const hasty = Lock.guard(Effect.void, "other", { outageBudget: "300 millis" })
          const error = yield* Effect.flip(Effect.provideService(hasty, LockBackend, backend))
          assert.isTrue(error._tag === "LockBackendError" && error.isRetryable, error.message)
          yield* renew
          assert.strictEqual(yield* Fiber.join(waiter), "served")
          yield* forbid
          yield* untilReply(backend, "last", /^Unauthorized: (?!the credentials have worked)/)
        })
    )
  }
})
