/** Permits in a PostgreSQL that crashes. */
import { assert, it } from "@effect/vitest"
import { Effect, identity } from "effect"
import type { SqlClient } from "effect/sql/SqlClient"
import { postgresClient } from "../../../support/backends/sqlClients.ts"
import { hasPostgres, postgresServer } from "../../../support/servers/PostgresServer.ts"
import { of, partsOn, readingFirst, setUp } from "./parts.ts"

it.live.skipIf(!hasPostgres)(
  "a part that PostgreSQL has granted survives a crash, whatever synchronous_commit is",
  () =>
    Effect.gen(function*() {
      const server = yield* postgresServer("synchronous_commit=off", "wal_writer_delay=10s")
      for (const [ownerId, path] of [["one statement", identity<SqlClient>], ["two", readingFirst]] as const) {
        const { root } = yield* setUp({ database: Effect.succeed(postgresClient(server.port)) })
        const part = yield* (yield* partsOn(path(root))).take(ownerId, of(1, 2))
        yield* server.kill
        yield* server.start
        assert.isTrue(yield* (yield* partsOn(yield* postgresClient(server.port))).tryRenew(part), ownerId)
      }
    })
)
