/** URLs as hosting services give them, with only the host replaced. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Option, type Scope } from "effect"
import { withLock, withLockIfAvailable } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Sql from "effect-lock/layers/Sql"
import { mysqlClient, on, type Open, postgresClient } from "../../backends/sql/clients.ts"
import { certificate, filesOf } from "../../support/servers/certificate.ts"
import { mariadbServer } from "../../support/servers/MariadbServer.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { pgbouncerServer } from "../../support/servers/PgbouncerServer.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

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
  yield* root`GRANT ALL ON defaultdb.* TO doadmin@'127.0.0.1'`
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
  Railway: "redis://default:aB3xYz@redis.railway.internal:6379?family=0"
}

describe.skipIf(!isInstalled("openssl"))("the URLs of hosting services", { concurrent: true }, () => {
  for (const [service, url] of Object.entries(given)) {
    const { isThere, port } = kinds[/^(postgres|mysql|redis)/.exec(url)![0]]!
    it.live.skipIf(!isThere)(`a URL from ${service} works unchanged`, () =>
      Effect.gen(function*() {
        const place = `127.0.0.1:${yield* port(new URL(url).pathname.slice(1))}`
        const locks = () =>
          FromUrl.layer(url.replace(/(?<=@)[^/?]+/, place) as FromUrl.LockUrl, {
            defaults: { ttl: "5 minutes", operationTimeout: "1 minute" }
          })
        yield* Effect.gen(function*() {
          yield* withLock("k")
          assert.isTrue(Option.isNone(yield* Effect.provide(Effect.scoped(withLockIfAvailable("k")), locks())))
        }).pipe(Effect.scoped, Effect.provide(locks()))
      }))
  }
})
