/** Databases that drop a lock's write without an error, or with the error of a lost race. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { failureOf } from "../../support/backends/operations.ts"
import { postgresClient } from "../../support/backends/sqlClients.ts"
import { mysqlDatabase, mysqls, postgresDatabase, sqliteDatabase } from "../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../support/servers/PostgresServer.ts"
import { intercepting, of, partsOn, setUp } from "./parts/parts.ts"

type Locks = Effect.Success<ReturnType<typeof partsOn>>

/** Asserts that neither the whole lock nor a permit is granted or reported as held. */
const assertAttemptsFail = (locks: Locks): Effect.Effect<void> =>
  Effect.forEach([undefined, of(1, 2)], (part) =>
    Effect.map(failureOf(locks.attempt("caller", part)), ({ reason }) => {
      assert.strictEqual(reason._tag, "Throttled")
      assert.match(reason.detail, /row-level security, a trigger, another unique index/)
    }), { discard: true })

describe.skipIf(!hasPostgres)("row-level security in PostgreSQL", () => {
  const database = postgresDatabase()

  it.live("a free lock whose row the user may not update is not reported as held", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp({ database })
      yield* locks.releaseGrant(yield* locks.take("earlier"))
      yield* root`CREATE ROLE limited LOGIN`
      yield* root`GRANT SELECT, INSERT, UPDATE ON effect_lock TO limited`
      yield* root`ALTER TABLE effect_lock ENABLE ROW LEVEL SECURITY`
      yield* root`CREATE POLICY reads ON effect_lock FOR SELECT USING (true)`
      yield* root`CREATE POLICY inserts ON effect_lock FOR INSERT WITH CHECK (true)`
      const [server] = yield* root<{ port: number; name: string }>`
        SELECT inet_server_port() AS port, current_database()::text AS name`
      const limited = yield* postgresClient(server!.port, { database: server!.name, username: "limited" })
      const limitedLocks = yield* partsOn(limited)
      yield* assertAttemptsFail(limitedLocks)
      // Such a user can't release either, so its first grant stays in the row after it has expired.
      yield* root`UPDATE effect_lock SET owner_id = 'expired'`
      yield* assertAttemptsFail(limitedLocks)
    }))
})

for (const server of mysqls) {
  describe.skipIf(!server.isThere)(`another unique index in ${server.name}`, () => {
    const database = mysqlDatabase(server)

    it.live("a new lock whose row collides with another lock's is not reported as held", () =>
      Effect.gen(function*() {
        const { locks, root } = yield* setUp({ database })
        yield* root`CREATE UNIQUE INDEX one_lock ON effect_lock (namespace)`
        yield* locks.acquire("earlier", { key: "other" })
        yield* assertAttemptsFail(locks)
      }))
  })
}

describe("lost races", () => {
  it.live("a caller that loses every race to other holders is refused", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp({ database: sqliteDatabase })
      let holders = 0
      // Another process takes the lock before each of the caller's writes, and releases it afterwards.
      const slow = yield* partsOn(intercepting(root, (text, send) =>
        text.startsWith("INSERT")
          ? Effect.flatMap(locks.take(`holder ${++holders}`), (grant) => Effect.tap(send, locks.releaseGrant(grant)))
          : send))
      assert.isFalse(yield* slow.gets("caller"))
      assert.isAbove(holders, 1)
    }))
})
