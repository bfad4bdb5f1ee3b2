/** Pending releases are retried while the database is silent. */
import { MysqlClient } from "@effect/sql-mysql2"
import { PgClient } from "@effect/sql-pg"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer, Logger, Redacted } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as SqlLock from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { untilNothingIsPending } from "../../../support/recovery.ts"
import { throughRelays } from "../../../support/servers/relayedServers.ts"
import { urls } from "../../../support/servers/urls.ts"
import { until } from "../../../support/until.ts"

describe.concurrent.each(urls.filter(({ scheme }) => ["postgres", "mysql"].includes(scheme)))(
  "on $scheme",
  (server) => {
    it.live.skipIf(!server.isInstalled)(
      "retries share one ping on the spare client, and wait for its answer",
      () =>
        Effect.gen(function*() {
          const { relays: [relay], url } = yield* throughRelays((yield* server.url).split("?")[0]!)
          const driver = server.scheme === "postgres" ? PgClient : MysqlClient
          const client: Layer.Layer<SqlClient, unknown> = driver.layer({ url: Redacted.make(url) })
          const counts = { spares: 0, retries: 0, sparesMayConnect: false }
          const spare = () =>
            Layer.unwrap(Effect.suspend(() => {
              counts.spares++
              return Effect.as(
                until("spares may connect", () => counts.sparesMayConnect, { within: "4 minutes" }),
                client
              )
            }))
          const real = yield* Effect.provide(SqlLock.make({ spare }), yield* Layer.build(client))
          const backend = yield* LockBackend.make({
            ...real,
            release: (request) => {
              if (request.inBackground === true) counts.retries++
              return real.release(request)
            }
          })
          const provide = Effect.provideService(LockBackend, backend)
          const lease = yield* provide(Lock.withLock("k", { ttl: "10 minutes", operationTimeout: "1 second" }))
          relay!.set({ withholdRequests: true, withholdReplies: true })
          yield* lease.release
          yield* until("three retries", () => counts.retries >= 3, { within: "4 minutes" })
          relay!.heal("reset")
          counts.sparesMayConnect = true
          assert.strictEqual(counts.spares, 1)
          yield* untilNothingIsPending(backend)
          assert.isEmpty(yield* provide(Lock.inspect("k")))
        }).pipe(Effect.provide(Logger.layer([]))),
      240_000
    )
  }
)
