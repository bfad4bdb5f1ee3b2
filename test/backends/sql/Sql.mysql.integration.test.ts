/**
 * Faults that only MySQL and MariaDB have.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Logger } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { failureOf, refused, tokenOf } from "../../support/backends/operations.ts"
import { budget, operations } from "../../support/backends/redisLocks.ts"
import { locksOn, on, onEveryConnection, rewriting } from "../../support/backends/sqlClients.ts"
import { mysqlDatabase, mysqls } from "../../support/backends/sqlDatabases.ts"
import { until } from "../../support/until.ts"

const brief = Duration.seconds(1)

/** A client whose plain SELECTs are answered by a stale replica, which another table stands in for. */
const readingFrom = (replica: string, client: SqlClient): SqlClient =>
  rewriting(client, (text) => {
    const isRead = text.startsWith("SELECT") && !/FOR UPDATE|IN SHARE MODE/.test(text)
    return isRead ? text.replaceAll("`effect_lock`", `\`${replica}\``) : text
  })

for (const server of mysqls) {
  describe.skipIf(!server.isThere)(`locks in ${server.name}`, () => {
    // A client that counts the rows that were changed, and not those that were found.
    const database = mysqlDatabase(server, { poolConfig: { flags: ["-FOUND_ROWS"] } })

    it.live("no grant or renewal relies on a SELECT, which a stale replica may have answered", () =>
      Effect.gen(function*() {
        const open = yield* database
        const root = yield* open
        yield* on(root)(Sql.migrate())
        const others = operations(yield* locksOn(yield* open))
        const locks = operations(yield* locksOn(readingFrom("stale", yield* open)))
        yield* others.acquire("warm")
        yield* others.release("warm")
        // The replica shows the lock as free, and later as held by this layer.
        yield* root`CREATE TABLE stale AS SELECT * FROM effect_lock`
        yield* others.acquire("a")
        for (let round = 0; round < 50; round++) refused(yield* locks.tryAcquire(`b${round}`))
        yield* others.release("a")
        yield* root`DROP TABLE stale`
        yield* root`CREATE TABLE stale AS SELECT * FROM effect_lock`
        const ownGrant = yield* locks.acquire("mine")
        yield* root`DROP TABLE stale`
        yield* root`CREATE TABLE stale AS SELECT * FROM effect_lock`
        yield* root`UPDATE stale SET expires_at = expires_at + INTERVAL 1 HOUR`
        yield* root`UPDATE effect_lock SET expires_at = expires_at - INTERVAL 1 HOUR`
        yield* until("the lease is over", Effect.map(others.holder, (holder) => holder === undefined))
        assert.isTrue(tokenOf(yield* others.acquire("next")) > tokenOf(ownGrant))
        assert.strictEqual((yield* locks.renew("mine", ownGrant.handle))._tag, "Lost")
        refused(yield* locks.tryAcquire("mine"))
      }))

    it.live("the layer understands read_only as a word, as MariaDB 12 reports it", () =>
      Effect.gen(function*() {
        const client = yield* yield* database
        yield* on(client)(Sql.migrate())
        const saying = (word: string) => locksOn(rewriting(client, (text) => text.replace("@@read_only", `'${word}'`)))
        yield* operations(yield* saying("OFF")).acquire("a", { key: "OFF" })
        for (const word of ["ON", "NO_LOCK", "NO_LOCK_NO_ADMIN"]) {
          const { message, reason } = yield* failureOf(operations(yield* saying(word)).tryAcquire("a", { key: word }))
          assert.strictEqual(reason._tag, "Unreachable")
          assert.match(message, /read-only server/)
        }
      }))

    it.live("a caller retries while a proxy or the cluster has no server", () =>
      Effect.gen(function*() {
        const client = yield* yield* database
        yield* on(client)(Sql.migrate())
        // As Galera, MySQL Router and ProxySQL say it.
        for (const code of [1047, 2003, 9001, 9002, 9004]) {
          yield* client.unsafe(`CREATE PROCEDURE away() SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = ${code}`).unprepared
          let refusals = 0
          const locks = yield* locksOn(rewriting(client, (text) => ++refusals <= 3 ? "CALL away()" : text))
          yield* withLock(`${code}`).pipe(
            Effect.scoped,
            Effect.provideService(LockBackend, locks),
            Effect.provide(Logger.layer([]))
          )
          assert.isAbove(refusals, 3)
          yield* client.unsafe("DROP PROCEDURE away").unprepared
        }
      }))

    it.live("a renewal succeeds even if its ttl changes nothing in the row", () =>
      Effect.gen(function*() {
        const client = yield* yield* database
        yield* on(client)(Sql.migrate())
        const locks = operations(yield* locksOn(client))
        const { handle } = yield* locks.acquire("a", { ttl: Duration.minutes(10) })
        for (let round = 0; round < 3; round++) {
          assert.strictEqual((yield* locks.renew("a", handle))._tag, "Renewed")
          assert.strictEqual((yield* locks.acquire("a", { ttl: brief })).handle, handle)
        }
      }))

    it.live("a second break finds the holder that the first one left draining", () =>
      Effect.gen(function*() {
        const client = yield* yield* database
        yield* on(client)(Sql.migrate())
        const locks = yield* locksOn(client)
        for (const [key, part] of [["whole", undefined], ["permit", { permits: 1, limit: 2 }]] as const) {
          yield* operations(locks).acquire("a", { key, part })
          const drain = locks.break!({ key, ownerId: "a", now: false, budget })
          assert.deepStrictEqual([yield* drain, yield* drain], ["Draining", "Draining"], key)
        }
      }))

    it.live("the layer keeps its table after a connection switches to another database", () =>
      Effect.gen(function*() {
        const open = yield* database
        const client = yield* open
        yield* on(client)(Sql.migrate())
        yield* client`CREATE DATABASE IF NOT EXISTS other`
        yield* on(client)(Sql.migrate({ table: "other.effect_lock" }))
        const locks = operations(yield* locksOn(client))
        yield* locks.acquire("first")
        yield* onEveryConnection(client, "USE other")
        const tries = yield* Effect.all(
          Array.from({ length: 8 }, (_, index) => locks.tryAcquire(`late ${index}`)),
          { concurrency: "unbounded" }
        )
        tries.forEach(refused)
        assert.lengthOf(yield* client`SELECT 1 FROM other.effect_lock`, 0)
      }))

    it.live("all locks are released although deadlocks roll back some of the releases", () =>
      Effect.gen(function*() {
        const open = yield* database
        const root = yield* open
        yield* on(root)(Sql.migrate())
        // The trigger makes releases lock two rows in opposite orders.
        yield* root`CREATE TABLE noise (id INT PRIMARY KEY, n INT)`
        yield* root`INSERT INTO noise VALUES (1, 0), (2, 0)`
        yield* root.unsafe(`CREATE TRIGGER crossed AFTER UPDATE ON effect_lock FOR EACH ROW BEGIN
        IF NEW.owner_id IS NULL THEN
          UPDATE noise SET n = n + 1 WHERE id = 1 + CRC32(NEW.name) % 2;
          DO SLEEP(0.02);
          UPDATE noise SET n = n + 1 WHERE id = 2 - CRC32(NEW.name) % 2;
        END IF; END`).unprepared
        const locks = operations(yield* locksOn(yield* open))
        const keys = Array.from({ length: 20 }, (_, index) => `k${index}`)
        const grants = yield* Effect.forEach(
          keys,
          (key) => Effect.map(locks.acquire("a", { key }), ({ handle }) => ({ key, handle }))
        )
        const release = ({ handle, key }: { key: string; handle: string }) =>
          // The core retries after Throttled.
          Effect.retry(locks.release("a", handle, { key }), { times: 20 })
        assert.deepStrictEqual(
          yield* Effect.forEach(grants, release, { concurrency: "unbounded" }),
          keys.map(() => "Released" as const)
        )
      }))
  })
}
