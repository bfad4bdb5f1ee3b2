/**
 * Renews a lease while its pool is full, as a user that may open no further connection. Then it should end by itself.
 * The arguments are the server's port, and the option that holds the pool's limits. The user has that option's name.
 */
import { Effect, Redacted } from "effect"
import { LockBackend, withLock } from "effect-lock"
import { locksOn, mysqlClient } from "../../../support/backends/sqlClients.ts"

const [port, source] = process.argv.slice(2) as [string, "poolConfig" | "url" | "uri"]
const uri = `mysql://${source}@127.0.0.1:${port}/mysql?maxIdle=1&waitForConnections=false`
const configs = {
  poolConfig: { poolConfig: { maxIdle: 1, waitForConnections: false } },
  url: { url: Redacted.make(uri) },
  uri: { poolConfig: { uri } }
}

await Effect.gen(function*() {
  const client = yield* mysqlClient(Number(port), { username: source, ...configs[source] })
  const lease = yield* Effect.provideService(
    withLock(source, { ttl: "10 minutes" }),
    LockBackend,
    yield* locksOn(client)
  )
  yield* Effect.replicateEffect(client.reserve, 4)
  yield* Effect.replicateEffect(Effect.ignore(lease.renew), 3)
}).pipe(Effect.scoped, Effect.runPromise)
