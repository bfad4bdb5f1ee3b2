/** Clients of the databases that the tests run on, and locks on them. */
import { MysqlClient } from "@effect/sql-mysql2"
import { PgClient } from "@effect/sql-pg"
import { SqliteClient } from "@effect/sql-sqlite-node"
import { Duration, Effect, type Scope } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import * as Reactivity from "effect/reactivity/Reactivity"
import { SqlClient } from "effect/sql/SqlClient"
import type { SqlError } from "effect/sql/SqlError"
import { operationsWith } from "./operations.ts"

const maxConnections = 4
// On a busy machine the default is too short.
const connectTimeout = Duration.minutes(1)

/** Opens a separate client, as another process would have. */
export type Open = Effect.Effect<SqlClient, SqlError, Scope.Scope>

export const postgresClient = (
  port: number,
  options?: PgClient.PgPoolConfig
): Effect.Effect<PgClient.PgClient & SqlClient, SqlError, Scope.Scope> =>
  Effect.provide(
    PgClient.make({
      host: "127.0.0.1",
      port,
      username: "postgres",
      database: "postgres",
      maxConnections,
      connectTimeout,
      ...options
    }),
    Reactivity.layer
  )

export const mysqlClient = (port: number, options?: MysqlClient.MysqlClientConfig): Open =>
  Effect.provide(
    MysqlClient.make({
      host: "127.0.0.1",
      port,
      username: "root",
      database: "mysql",
      maxConnections,
      poolConfig: { connectTimeout: Duration.toMillis(connectTimeout) },
      ...options
    }),
    Reactivity.layer
  ).pipe(
    // The client waits five seconds for a server, whatever its options say.
    Effect.retry({ times: 12, while: ({ reason }) => reason.message === "MysqlClient: Connection timeout" })
  )

export const sqliteClient = (filename: string, options?: Partial<SqliteClient.SqliteClientConfig>): Open =>
  Effect.provide(SqliteClient.make({ filename, busyTimeout: 0, ...options }), Reactivity.layer)

export const on = (client: SqlClient) => <A, E, R>(self: Effect.Effect<A, E, R>) =>
  Effect.provideService(self, SqlClient, client)

/** The same client, whose statements are rewritten before they are sent. */
export const rewriting = (client: SqlClient, rewrite: (text: string) => string): SqlClient => {
  const unsafe: SqlClient["unsafe"] = (text, params) => client.unsafe(rewrite(text), params)
  const own: SqlClient = new Proxy(client, {
    get: (target, name) =>
      name === "unsafe" ? unsafe : name === "withoutTransforms" ? () => own : Reflect.get(target, name)
  })
  return own
}

/** A backend on that client. */
export const locksOn = (client: SqlClient, options?: Sql.Options) => on(client)(Sql.make(options))

/**
 * A backend that is connected and has its statements planned, which takes longer than some laws' leases last.
 */
export const warmLocksOn = (client: SqlClient, options?: Sql.Options) =>
  Effect.tap(locksOn(client, options), (locks) => {
    const { release, tryAcquire } = warmingUp(locks)
    const ownerId = globalThis.crypto.randomUUID()
    return Effect.andThen(tryAcquire(ownerId), release(ownerId))
  })

const warmingUp = operationsWith({ key: "warm", ttl: "30 seconds", budget: "30 seconds", unanswered: false })

/** Runs `statement` on each connection of the pool, as other code might. */
export const onEveryConnection = (client: SqlClient, statement: string) =>
  Effect.scoped(
    Effect.forEach(
      Array.from({ length: maxConnections }),
      () => Effect.flatMap(client.reserve, (connection) => connection.executeUnprepared(statement, [], undefined))
    )
  )

/** A client from a worker's arguments. `location` is `PORT/DATABASE`, or a file. */
export const clientOf = (kind: string, location: string, busyTimeout: number): Open => {
  const [port = "", database = ""] = location.split("/")
  switch (kind) {
    case "postgres":
      return postgresClient(Number(port), { database })
    case "pgbouncer":
      return postgresClient(Number(port), { database, prepare: false })
    case "mysql":
      return mysqlClient(Number(port), { database })
    default:
      return sqliteClient(location, { busyTimeout })
  }
}
