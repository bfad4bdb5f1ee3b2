import { PgClient } from "@effect/sql-pg"
import { Effect, Redacted } from "effect"
import { SqlClient } from "effect/sql/SqlClient"
import { Client } from "pg"
import { session } from "../contestants/effectLoop.ts"
import { type Contestant, type Location, looping, polling } from "../harness/Contestant.ts"
import { pooledAdvisory } from "./pooledAdvisory.ts"

const connected = async ({ url = "" }: Location) => {
  const client = new Client({ connectionString: url })
  await client.connect()
  const run = (name: string, text: string) => (...values: ReadonlyArray<unknown>) =>
    client.query({ name, text, values: [...values] })
  return { client, run, close: () => client.end() }
}

const table = "CREATE TABLE IF NOT EXISTS floor (name text PRIMARY KEY, owner text) WITH (fillfactor = 50)"
const takeIt =
  "INSERT INTO floor VALUES ($1, 'a') ON CONFLICT (name) DO UPDATE SET owner = excluded.owner RETURNING owner"
const freeIt = "UPDATE floor SET owner = NULL WHERE name = $1 AND owner = 'a' RETURNING 1"

/** The cheapest lock in a table: two prepared writes of one row. */
const upsert = async (location: Location) => {
  const { client, close, run } = await connected(location)
  await client.query(table)
  const take = run("take", takeIt)
  const free = run("free", freeIt)
  const acquire = async (key: string) => {
    await take(key)
    return () => free(key)
  }
  return { loop: looping(acquire), close }
}

/** The same through the client that effect-lock is given. */
const upsertByEffect = async ({ url = "" }: Location) => {
  const client = PgClient.layer({ url: Redacted.make(url), maxConnections: 3 })
  const opened = await session(client, (key, body) =>
    Effect.flatMap(SqlClient, (sql) =>
      sql.unsafe(takeIt, [key]).pipe(
        Effect.andThen(body),
        Effect.andThen(Effect.suspend(() => sql.unsafe(freeIt, [key])))
      )))
  const { client: other, close } = await connected({ url })
  await other.query(table)
  await close()
  return opened
}

/** It has no ttl, owner or token, and lasts only as long as the connection. */
const advisory = async (location: Location) => {
  const { close, run } = await connected(location)
  const take = run("take", "SELECT pg_try_advisory_lock(hashtextextended($1, 0)) AS taken")
  const free = run("free", "SELECT pg_advisory_unlock(hashtextextended($1, 0))")
  const tryAcquire = async (key: string) => {
    const { rows: [row] } = await take(key)
    return row?.taken === true ? () => free(key) : undefined
  }
  return { loop: looping(polling(50, tryAcquire)), close }
}

export const contestants: ReadonlyArray<Contestant> = [
  { name: "one upsert, one update (excludes nobody)", role: "floor", shapes: ["alone"], package: "pg", open: upsert },
  {
    name: "the same through Effect's SqlClient (excludes nobody)",
    role: "floor",
    shapes: ["alone"],
    package: "@effect/sql-pg",
    open: upsertByEffect
  },
  { name: "pg_try_advisory_lock", role: "floor", shapes: ["alone"], package: "pg", open: advisory },
  { name: "pg_advisory_lock on a pool", role: "floor", shapes: ["keys"], package: "pg", open: pooledAdvisory }
]
