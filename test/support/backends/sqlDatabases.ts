/** The databases that the tests run on: each is empty, on a server that lasts as long as the file. */
import type { MysqlClient } from "@effect/sql-mysql2"
import type { PgClient } from "@effect/sql-pg"
import { PgliteClient } from "@effect/sql-pglite"
import { Effect, type Scope } from "effect"
import * as Reactivity from "effect/reactivity/Reactivity"
import type { SqlError } from "effect/sql/SqlError"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { mariadbServer } from "../servers/MariadbServer.ts"
import { hasMysql, mysqlServer } from "../servers/MysqlServer.ts"
import { oncePerFile } from "../servers/oncePerFile.ts"
import { pgbouncerServer } from "../servers/PgbouncerServer.ts"
import { postgresServer } from "../servers/PostgresServer.ts"
import { isInstalled, type ServerProcess } from "../servers/ServerProcess.ts"
import { sized } from "../size.ts"
import { mysqlClient, type Open, postgresClient, sqliteClient } from "./sqlClients.ts"

let databases = 0

/** Makes a database on a server that lasts as long as the file, and returns how to open it. */
const fresh = (
  server: Effect.Effect<{ readonly port: number }>,
  client: (port: number, options?: { readonly database?: string }) => Open,
  door = server
): Effect.Effect<Open, SqlError, Scope.Scope> =>
  Effect.gen(function*() {
    const { port } = yield* server
    const database = `d${++databases}`
    const root = yield* client(port)
    yield* root`CREATE DATABASE ${root(database)}`
    return client((yield* door).port, { database })
  })

/** An empty database of PostgreSQL. */
export const postgresDatabase = (...settings: ReadonlyArray<string>) =>
  fresh(oncePerFile(postgresServer(...settings)), postgresClient)

/** The same behind a pgbouncer, which hands out connections for a transaction at a time. */
export const pgbouncerDatabase = (options?: PgClient.PgPoolConfig) => {
  const server = oncePerFile(postgresServer())
  const client = (port: number, own?: PgClient.PgPoolConfig) => postgresClient(port, { ...options, ...own })
  return fresh(server, client, oncePerFile(Effect.flatMap(server, ({ port }) => pgbouncerServer(port))))
}

/** A server that speaks MySQL's protocol. */
export interface Mysql {
  readonly name: "MariaDB" | "MySQL"
  readonly isThere: boolean
  readonly server: Effect.Effect<ServerProcess, never, Scope.Scope>
}

const mariadb: Mysql = { name: "MariaDB", isThere: isInstalled("mariadbd"), server: mariadbServer() }
// MySQL is optional, so its tests are left out rather than skipped where it is missing.
const mysql: ReadonlyArray<Mysql> = hasMysql ? [{ name: "MySQL", isThere: true, server: mysqlServer() }] : []

export const allMysqls: ReadonlyArray<Mysql> = [mariadb, ...mysql]

/** MariaDB alone in `npm test`, as the two differ in little. */
export const mysqls = sized({ whole: allMysqls, sample: [mariadb] })

/** An empty database of MariaDB or MySQL. */
export const mysqlDatabase = ({ server }: Mysql, options?: MysqlClient.MysqlClientConfig) =>
  fresh(oncePerFile(server), (port, own) => mysqlClient(port, { ...options, ...own }))

/** An empty database of SQLite, in a file that is removed with the scope. */
export const sqliteDatabase: Effect.Effect<Open, never, Scope.Scope> = Effect.map(
  Effect.acquireRelease(
    Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-sqlite-"))),
    (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
  ),
  (folder) => sqliteClient(path.join(folder, "locks.db"))
)

/** PostgreSQL in this process. All clients share its one connection. */
export const pgliteDatabase: Effect.Effect<Open, SqlError, Scope.Scope> = Effect.map(
  Effect.provide(PgliteClient.make(), Reactivity.layer),
  Effect.succeed
)
