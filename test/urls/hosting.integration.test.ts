/** URLs as hosting services give them, with only the host replaced. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Option, Result, type Scope } from "effect"
import { Lock, withLock, withLockIfAvailable } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Sql from "effect-lock/layers/Sql"
import { SqlClient } from "effect/sql/SqlClient"
import { connect } from "node:net"
import type { TLSSocket } from "node:tls"
import { parse } from "../../src/urls/parsing/parse.ts"
import { postgresClientOf } from "../../src/urls/sql/sql.ts"
import { mysqlClient, on, type Open, postgresClient } from "../support/backends/sqlClients.ts"
import { logged } from "../support/logged.ts"
import { certificate, certificateFor, filesOf } from "../support/servers/certificate.ts"
import { server } from "../support/servers/connectionFailures.ts"
import { mariadbServer } from "../support/servers/MariadbServer.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { pgbouncerServer } from "../support/servers/PgbouncerServer.ts"
import { hasPostgres, postgresServer } from "../support/servers/PostgresServer.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"

const files = oncePerFile(Effect.flatMap(certificate, filesOf))

const withTable = (root: Open, database: string, client: Open) =>
  Effect.scoped(Effect.gen(function*() {
    const sql = yield* root
    yield* sql`CREATE DATABASE ${sql(database)}`
    yield* on(yield* client)(Sql.migrate())
  }))

// A pooler with TLS in front, as most have.
const postgres = oncePerFile(Effect.gen(function*() {
  const { cert, key } = yield* files
  const { port } = yield* postgresServer()
  const tls = ["client_tls_sslmode = allow", `client_tls_cert_file = ${cert}`, `client_tls_key_file = ${key}`]
  return { port, door: (yield* pgbouncerServer(port, ...tls)).port }
}))

const mariadb = oncePerFile(Effect.gen(function*() {
  const { cert, key } = yield* files
  const server = yield* mariadbServer(`--ssl-cert=${cert}`, `--ssl-key=${key}`)
  const root = yield* mysqlClient(server.port)
  yield* root`CREATE USER doadmin@'127.0.0.1' IDENTIFIED BY 'AVNS_a1b2' REQUIRE SSL`
  yield* root`GRANT ALL ON *.* TO doadmin@'127.0.0.1'`
  return server
}))

interface Kind {
  readonly isThere: boolean
  /** Where its server is, which has such a database. */
  readonly port: (database: string) => Effect.Effect<number, unknown, Scope.Scope>
}

const kinds: Readonly<Record<string, Kind>> = {
  postgres: {
    isThere: hasPostgres && isInstalled("pgbouncer"),
    port: (database) =>
      Effect.gen(function*() {
        const { door, port } = yield* postgres
        yield* withTable(postgresClient(port), database, postgresClient(port, { database }))
        return door
      })
  },
  mysql: {
    isThere: isInstalled("mariadbd"),
    port: (database) =>
      Effect.gen(function*() {
        const { port } = yield* mariadb
        yield* withTable(mysqlClient(port), database, mysqlClient(port, { database }))
        return port
      })
  },
  redis: {
    isThere: isInstalled("redis-server"),
    port: () => Effect.map(redisServer("--requirepass", "aB3xYz"), ({ port }) => port)
  }
}

const given: Readonly<Record<string, string>> = {
  Heroku: "postgres://u1abc2:pd34e5@ec2-203-0-113-7.compute-1.amazonaws.com:5432/d6fg7h",
  Neon: "postgresql://alex:AbC123dEf@ep-cool-darkness-a1b2c3d4-pooler.us-east-2.aws.neon.tech/neondb?sslmode=require"
    + "&channel_binding=require",
  Supabase:
    "postgres://postgres.abcdefghijklmnop:p4ss@aws-0-eu-central-1.pooler.supabase.com:6543/supabase?pgbouncer=true",
  "DigitalOcean, MySQL":
    "mysql://doadmin:AVNS_a1b2@db-mysql-fra1-1.b.db.ondigitalocean.com:25060/defaultdb?ssl-mode=REQUIRED",
  Prisma: "postgresql://johndoe:p4ss@db.example.com:5432/prisma?schema=public&connection_limit=5&pool_timeout=2",
  "Supabase, for Prisma":
    "postgres://postgres.abcdefghijklmnop:p4ss@pooler.supabase.com:6543/pooled?pgbouncer=true&connection_limit=1",
  "Supabase, on Vercel":
    "postgres://postgres.abcdefghijklmnop:p4ss@pooler.supabase.com:6543/vercel?sslmode=require&supa=base-pooler.x",
  "node-postgres": "postgres://u:p4ss@db.example.com/pg?sslmode=require&uselibpqcompat=true&statement_timeout=1",
  "Postgres.js": "postgres://u:p4ss@db.example.com/js?ssl=require&prepare=false&max=20&idle_timeout=30",
  "Prisma, MySQL":
    "mysql://doadmin:AVNS_a1b2@db.example.com/prisma?sslaccept=accept_invalid_certs&connection_limit=5&socket_timeout=3",
  mysql2: "mysql://doadmin:AVNS_a1b2@db.example.com/two?ssl={\"rejectUnauthorized\":false}&charset=utf8mb4&maxIdle=1",
  Railway: "redis://default:aB3xYz@redis.railway.internal:6379?family=0"
}

describe.skipIf(!isInstalled("openssl"))("the URLs of hosting services", { concurrent: true }, () => {
  for (const [service, url] of Object.entries(given)) {
    const { isThere, port } = kinds[/^(postgres|mysql|redis)/.exec(url)![0]]!
    it.live.skipIf(!isThere)(`a URL from ${service} works unchanged`, () =>
      Effect.gen(function*() {
        const hostAndPort = `127.0.0.1:${yield* port(new URL(url).pathname.slice(1))}`
        // A public authority signs the real service's certificate.
        const root = url.includes("sslmode=require") ? `&sslrootcert=${(yield* files).cert}` : ""
        const locks = () =>
          FromUrl.layer(url.replace(/(?<=@)[^/?]+/, hostAndPort) + root as FromUrl.LockUrl, {
            defaults: { ttl: "5 minutes", operationTimeout: "1 minute" }
          })
        yield* Effect.gen(function*() {
          yield* withLock("k")
          assert.isTrue(Option.isNone(yield* Effect.provide(Effect.scoped(withLockIfAvailable("k")), locks())))
        }).pipe(Effect.scoped, Effect.provide(locks()))
      }))
  }
})

/** Takes a lock. Returns "the lock" or the error's message, and the log. */
const tryUrl = (url: string) =>
  Lock.guard(Effect.succeed("the lock"), crypto.randomUUID(), {
    ttl: "5 minutes",
    operationTimeout: "1 minute",
    outageBudget: 0
  }).pipe(
    Effect.provide(FromUrl.layer(url as FromUrl.LockUrl)),
    Effect.mapError(({ message }) => message),
    logged,
    Effect.map(({ lines, result }) => ({ lines, outcome: Result.merge(result) }))
  )

describe.skipIf(!isInstalled("openssl") || !kinds["postgres"]!.isThere)("the options in a URL of PostgreSQL", () => {
  const migrated = oncePerFile(Effect.orDie(kinds["postgres"]!.port("options")))
  /** The pooler's certificate is for 127.0.0.1. The server behind it has no TLS. */
  const urlOf = Effect.fnUntraced(function*(host: string, target: "pooler" | "server", query: string) {
    const ports = { pooler: yield* migrated, server: (yield* postgres).port }
    return `postgres://postgres@${host}:${ports[target]}/options?${query.replace("FILE", (yield* files).cert)}`
  })

  it.live.each([
    "channel_binding=require&sslmode=no-verify&sslrootcert=FILE",
    "channel_binding=require&sslmode=verify-full&sslrootcert=FILE",
    "channel_binding=prefer&sslmode=no-verify"
  ])("%s works without a warning", (query) =>
    Effect.gen(function*() {
      const url = yield* urlOf("127.0.0.1", "pooler", `${query}&pgbouncer=true`)
      assert.deepStrictEqual(yield* tryUrl(url), { lines: [], outcome: "the lock" })
    }))

  const demands = [
    ["127.0.0.1", "pooler", "channel_binding=require&sslmode=require", /is not trusted.* remove channel_binding/],
    ["127.0.0.1", "pooler", "sslmode=require", /is not trusted.* sslrootcert .* sslmode=no-verify/],
    ["localhost", "pooler", "sslmode=require&sslrootcert=FILE", /does not match this host name/],
    ["127.0.0.1", "pooler", "channel_binding=require&sslmode=disable", /certificate is not trusted/],
    ["127.0.0.1", "server", "channel_binding=require", /does not offer TLS/],
    ["localhost", "pooler", "channel_binding=require&sslmode=verify-ca&sslrootcert=FILE", /does not match this host/],
    ["127.0.0.1", "pooler", "sslaccept=strict", /certificate is not trusted/],
    ["localhost", "pooler", "sslaccept=strict&sslmode=require&sslrootcert=FILE", /does not match this host name/],
    ["localhost", "pooler", "sslaccept=strict&sslmode=require&sslcert=FILE", /does not match this host name/],
    ["127.0.0.1", "server", "sslnegotiation=direct", /does not offer TLS/]
  ] as const
  for (const [host, target, query, error] of demands) {
    it.live(`${query} refuses the ${target} at ${host}, as the application's client does`, () =>
      Effect.gen(function*() {
        assert.match((yield* tryUrl(yield* urlOf(host, target, query))).outcome, error)
      }))
  }

  it.live("a certificate for another name gets advice that keeps the check of its authority", () =>
    Effect.gen(function*() {
      const url = yield* urlOf("localhost", "pooler", "ssl=true&sslrootcert=FILE&pgbouncer=true")
      const { outcome } = yield* tryUrl(url)
      assert.match(outcome, /does not match this host name.*sslmode=verify-ca/)
      assert.strictEqual((yield* tryUrl(`${url}&${/sslmode=[\w-]+/.exec(outcome)![0]}`)).outcome, "the lock")
    }))

  it.live("Prisma's sslcert names the server's CA", () =>
    Effect.gen(function*() {
      const url = yield* urlOf("127.0.0.1", "pooler", "sslmode=require&sslaccept=strict&sslcert=FILE&pgbouncer=true")
      assert.strictEqual((yield* tryUrl(url)).outcome, "the lock")
    }))

  it.live("each option that indicates a pooler turns off prepared statements", () =>
    Effect.gen(function*() {
      const prepares = Effect.fnUntraced(function*(query: string) {
        const client = yield* postgresClientOf(Result.getOrThrow(parse(yield* urlOf("127.0.0.1", "server", query))))
        const prepared = Effect.flatMap(
          SqlClient,
          (sql) => sql`SELECT name FROM pg_prepared_statements WHERE name <> ${""}`
        )
        return (yield* Effect.provide(prepared, client)).length > 0
      })
      assert.isTrue(yield* prepares("statement_cache_size=100"))
      for (const option of [
        "prepare=false",
        "statement_cache_size=0",
        "supa=base-pooler.x",
        "workaround=supabase-pooler.vercel"
      ]) {
        assert.isFalse(yield* prepares(option), option)
      }
    }))
})

it.live.skipIf(!isInstalled("openssl") || !isInstalled("redis-server"))(
  "a rediss: URL reaches a server that shares its address with others",
  () =>
    Effect.gen(function*() {
      const [redis, own] = [yield* redisServer(), yield* certificateFor("DNS:localhost")]
      const { port } = yield* server((socket) => {
        if ((socket as TLSSocket).servername !== "localhost") socket.destroy()
        else socket.pipe(connect(redis.port, "127.0.0.1").on("error", () => {})).pipe(socket)
      }, own)
      const { outcome } = yield* tryUrl(`rediss://localhost:${port}?ca=${(yield* filesOf(own)).cert}`)
      assert.strictEqual(outcome, "the lock")
    })
)
