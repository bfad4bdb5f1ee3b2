/** A guard after a hand-over that waits for its full limit of 30 seconds. */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Option } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import { tokenOf } from "../../../support/backends/operations.ts"
import { operations } from "../../../support/backends/redisLocks.ts"
import { locksOn, on } from "../../../support/backends/sqlClients.ts"
import { postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { describeDatabase } from "../describeDatabase.ts"
import { outcome } from "../transactionOutcome.ts"

describeDatabase("after a hand-over on PostgreSQL", hasPostgres, () => {
  const database = postgresDatabase()

  it.live("a transaction that has guarded with the earlier token does not wait for itself forever", () =>
    Effect.gen(function*() {
      const open = yield* database
      const [ann, bob] = [yield* open, yield* open]
      yield* on(ann)(Sql.migrate())
      const grant = yield* operations(yield* locksOn(yield* open)).acquire("a", { ttl: Duration.minutes(10) })
      const earlier: Sql.Guarded = { key: "k", ownerId: "a", fencingToken: grant.fencingToken }
      const later: Sql.Guarded = { ...earlier, fencingToken: Option.some(tokenOf(grant) + 1n) }
      yield* on(bob)(bob.withTransaction(Effect.andThen(Sql.assertHeld(earlier), Sql.assertHeld(later))))
      assert.strictEqual(yield* outcome(on(ann)(Sql.fenced(earlier)(Effect.void))), "LockLost Taken")
    }))
})
