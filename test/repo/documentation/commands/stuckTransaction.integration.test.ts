/** The manual's remedy for a guarded transaction that outlives its lease. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Latch } from "effect"
import * as SqlLock from "effect-lock/layers/Sql"
import { refused } from "../../../support/backends/operations.ts"
import { operations } from "../../../support/backends/redisLocks.ts"
import { locksOn, on, rewriting } from "../../../support/backends/sqlClients.ts"
import { allMysqls, mysqlDatabase, postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { blocksOf } from "../../../support/pages/CodeBlock.ts"
import { sectionOf } from "../../../support/pages/pages.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { inTime, until } from "../../../support/until.ts"

const [select = "", onPostgres = "", onMysql = ""] = blocksOf("", sectionOf("docs/operations.md", "A lock is stuck"))
  .map(({ code }) => code).filter((code) => code.includes("stuck_lock"))

const databases = [
  ["PostgreSQL", hasPostgres, postgresDatabase(), onPostgres, "SELECT pg_sleep(600)"],
  ...allMysqls.map((one) => [one.name, one.isThere, mysqlDatabase(one), onMysql, "SELECT SLEEP(600)"] as const)
] as const

const [namespace, key] = ["billing", "invoices/2026-11"]

/** Moves the database's clock for the rival's statements, so that the holder's leases have expired. */
const twoHoursLater = (text: string) =>
  text.replaceAll(/clock_timestamp\(\)|UTC_TIMESTAMP\(6\)/g, "($& + INTERVAL '2' HOUR)")

for (const [name, isThere, database, statements, longStatement] of databases) {
  describe.skipIf(!isThere)(`the runbook for a guarded transaction on ${name}`, () => {
    it.live.each([["is idle", "SELECT 1"], ["runs a statement", longStatement]] as const)(
      "ends one that %s, and spares that of another lock",
      ([, statement]) =>
        Effect.gen(function*() {
          const open = yield* database
          const [user, admin] = [yield* open, yield* open]
          yield* on(admin)(SqlLock.migrate())
          yield* admin`CREATE TABLE notes (note VARCHAR(100))`
          const holder = operations(yield* locksOn(user, { namespace }))
          const rival = operations(yield* locksOn(rewriting(yield* open, twoHoursLater), { namespace }))
          const resumed = yield* Latch.make()
          const begin = Effect.fnUntraced(function*(key: string, statement: string) {
            const lease = {
              ...yield* holder.acquire("holder", { key, ttl: Duration.hours(1) }),
              key,
              ownerId: "holder"
            }
            const isGuarded = yield* Latch.make()
            const write = Effect.andThen(
              user`INSERT INTO notes VALUES (${key})`,
              SqlLock.assertHeld(lease, { namespace })
            )
            const work = Effect.all([write, isGuarded.open, user.unsafe(statement).unprepared, resumed.await])
            const transaction = yield* Effect.forkChild(on(user)(user.withTransaction(work)))
            yield* Effect.raceFirst(isGuarded.await, Fiber.join(transaction))
            return transaction
          })
          const transactions = [yield* begin(key, statement), yield* begin("other", "SELECT 1")]
          const { holders } = refused(yield* rival.tryAcquire("rival", { key }))
          assert.include(holders[0]?.metadata["note"], "a transaction that it guards is still open")

          const selecting = yield* Effect.forkChild(admin.unsafe(select).unprepared)
          const [find = "", end = ""] = statements.split("\n")
          // InnoDB refreshes its list of transactions only if nobody has read it for 100 ms.
          const sessions = Effect.delay(admin.unsafe<{ pid: number }>(find).unprepared, "200 millis")
          const found = yield* until("the session is found", sessions, (rows) => rows.length > 0)
          assert.lengthOf(found, 1)
          yield* admin.unsafe(end.replace("PID", String(found[0]!.pid))).unprepared
          assert.lengthOf(yield* inTime("the first statement returns", Fiber.join(selecting)), 1)

          yield* rival.acquire("rival", { key })
          yield* resumed.open
          assert.deepStrictEqual((yield* Fiber.awaitAll(transactions)).map(({ _tag }) => _tag), ["Failure", "Success"])
          assert.deepEqual(yield* admin`SELECT note FROM notes`, [{ note: "other" }])
        })
    )
  })
}
