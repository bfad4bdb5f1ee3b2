/** Each lock has a key that was never used, and protects a transaction that inserts one row. */
import { PgClient } from "@effect/sql-pg"
import { Effect, Layer, Redacted } from "effect"
import { Lock } from "effect-lock"
import * as SqlLock from "effect-lock/layers/Sql"
import { SqlClient } from "effect/sql/SqlClient"
import { randomUUID } from "node:crypto"
import { Pool } from "pg"
import { type Contestant, type Location, looping, type Session } from "../harness/Contestant.ts"
import { session } from "./effectLoop.ts"

const createTable = "CREATE TABLE IF NOT EXISTS imported (key text)"
const insert = "INSERT INTO imported VALUES ($1)"

const fenced = ({ pool = 3, url = "" }: Location): Promise<Session> => {
  const layer = SqlLock.layer({ migrate: true, defaults: { ttl: "10 seconds" } }).pipe(
    Layer.merge(Layer.effectDiscard(Effect.flatMap(SqlClient, (sql) => sql.unsafe(createTable)))),
    Layer.provideMerge(PgClient.layer({ url: Redacted.make(url), maxConnections: pool }))
  )
  return session(layer, (_, body) =>
    Lock.scoped(Effect.gen(function*() {
      const sql = yield* SqlClient
      const lease = yield* Lock.withLock(randomUUID())
      yield* SqlLock.fenced(lease)(Effect.andThen(sql.unsafe(insert, [lease.key]), body))
    })))
}

const advisory = async ({ pool: max = 3, url = "" }: Location): Promise<Session> => {
  const pool = new Pool({ connectionString: url, max })
  await pool.query(createTable)
  const acquire = async () => {
    const [client, values] = [await pool.connect(), [randomUUID()]]
    await client.query("BEGIN")
    await client.query({ name: "lock", text: "SELECT pg_advisory_xact_lock(hashtextextended($1, 0))", values })
    await client.query({ name: "insert", text: insert, values })
    return () => client.query("COMMIT").finally(() => client.release())
  }
  return { loop: looping(acquire), close: () => pool.end() }
}

export const contestants: ReadonlyArray<Contestant> = [
  { name: "pg_advisory_xact_lock", role: "floor", package: "pg", open: advisory },
  { name: "effect-lock, fenced", role: "effect-lock", open: fenced }
]
