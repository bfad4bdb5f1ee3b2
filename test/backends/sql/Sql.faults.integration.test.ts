/**
 * Databases that are restarted, replaced by a replica, or whose clock is set, while locks are held in them.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Logger, Option } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import { failureOf, refused, tokenOf } from "../../support/backends/operations.ts"
import { operations } from "../../support/backends/redisLocks.ts"
import { locksOn, on, postgresClient } from "../../support/backends/sqlClients.ts"
import { immediately } from "../../support/immediately.ts"
import { hasPostgres, postgresServer, postgresServerIn } from "../../support/servers/PostgresServer.ts"
import { serverClock } from "../../support/servers/ServerClock.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { inTime, until } from "../../support/until.ts"

const hour = 3_600_000

const process = (port: number, options?: Sql.Options) =>
  Effect.map(Effect.flatMap(postgresClient(port), (client) => locksOn(client, options)), operations)

const migrated = (port: number) => Effect.tap(postgresClient(port), (root) => on(root)(Sql.migrate()))

const guards = (port: number, ownerId: string, fencingToken: Option.Option<bigint>) =>
  Effect.flatMap(postgresClient(port), (user) => on(user)(Sql.fenced({ key: "k", ownerId, fencingToken })(Effect.void)))

describe.skipIf(!hasPostgres)("restarts and failovers of PostgreSQL", () => {
  it.live("a lease survives a crash and a restart, and the waiter is served afterwards", () =>
    Effect.gen(function*() {
      // A grant waits for the disk, whatever the server is set to.
      const server = yield* postgresServer("synchronous_commit=off", "wal_writer_delay=10s")
      yield* migrated(server.port)
      const [one, two] = [
        yield* process(server.port, { wakeUp: "listen" }),
        yield* process(server.port, { wakeUp: "listen" })
      ]
      const held = Effect.gen(function*() {
        const lease = yield* withLock("k", { ttl: "10 minutes", outageBudget: "5 minutes" })
        const waiting = yield* withLock("k", { outageBudget: "5 minutes" }).pipe(
          Effect.scoped,
          Effect.provideService(LockBackend, two.backend),
          Effect.forkDetach(immediately)
        )
        for (const end of [server.kill, server.stop]) {
          yield* end
          yield* server.start
          const isHeld = Effect.map(Effect.option(one.holder), (holder) => Option.contains(holder, lease.ownerId))
          yield* until("the lease is known", isHeld)
          yield* until("it can be renewed", Effect.map(Effect.option(lease.renew), Option.isSome))
        }
        return { lease, waiting }
      })
      const { lease, waiting } = yield* Effect.scoped(held).pipe(
        Effect.provideService(LockBackend, one.backend),
        Effect.provide(Logger.layer([]))
      )
      const next = yield* inTime("the waiter is served", Fiber.join(waiting))
      assert.isTrue(Option.getOrThrow(next.fencingToken) > Option.getOrThrow(lease.fencingToken))
    }))

  it.live("a replica fails with Unreachable; promoted without the last commits, it repeats no token and its guard works", () =>
    Effect.gen(function*() {
      const primary = yield* postgresServer()
      yield* migrated(primary.port)
      const old = yield* process(primary.port)
      yield* old.acquire("earlier")
      yield* old.release("earlier")
      const replica = yield* postgresServerIn({ PRIMARY: String(primary.port) })
      const there = yield* process(replica.port)
      assert.isUndefined(yield* there.holder)
      const { reason } = yield* failureOf(there.tryAcquire("b"))
      assert.strictEqual(reason._tag, "Unreachable")
      assert.match(
        "detail" in reason ? reason.detail ?? "" : "",
        /read-only server \(a replica, or .*25006\): the client's pool must follow the primary/
      )
      // The replica stops following, so the next commits are lost.
      const root = yield* postgresClient(replica.port)
      yield* root`ALTER SYSTEM SET primary_conninfo = ''`
      yield* root`SELECT pg_reload_conf()`
      yield* until(
        "it receives nothing",
        Effect.map(root`SELECT 1 FROM pg_stat_wal_receiver`, ({ length }) => length === 0)
      )
      const lost = yield* old.acquire("a")
      yield* primary.kill
      yield* root`SELECT pg_promote()`
      const next = yield* there.acquire("b")
      assert.isTrue(tokenOf(next) > tokenOf(lost))
      assert.strictEqual((yield* failureOf(guards(replica.port, "a", lost.fencingToken)))._tag, "LockLost")
      yield* guards(replica.port, "b", next.fencingToken)
    }))
})

describe.skipIf(!hasPostgres || !isInstalled("cc"))("jumps of PostgreSQL's clock", () => {
  const skewed = Effect.gen(function*() {
    const clock = yield* serverClock
    const { port } = yield* postgresServerIn(clock.environment)
    yield* migrated(port)
    return { port, step: clock.step, one: yield* process(port), two: yield* process(port) }
  })

  it.live("a jump an hour forward admits a second holder, and the first one's guard and renewal fail", () =>
    Effect.gen(function*() {
      const { one, port, step, two } = yield* skewed
      const first = yield* one.acquire("a")
      yield* step(hour)
      assert.strictEqual((yield* failureOf(guards(port, "a", first.fencingToken)))._tag, "LockLost")
      const second = yield* two.acquire("b")
      assert.isTrue(tokenOf(second) > tokenOf(first))
      assert.deepStrictEqual(yield* one.renew("a", first.handle), { _tag: "Lost", reason: "Taken" })
    }))

  it.live("a jump an hour back extends a dead holder's lease until it is broken, and repeats no token", () =>
    Effect.gen(function*() {
      const { one, port, step, two } = yield* skewed
      const first = yield* one.acquire("dead")
      yield* step(-hour)
      const { retryAfter } = refused(yield* two.tryAcquire("b"))
      assert.isAbove(Duration.toMillis(Option.getOrThrow(retryAfter)), hour)
      assert.strictEqual(yield* two.breakLock("dead", true), "Broken")
      const second = yield* two.acquire("b")
      assert.isTrue(tokenOf(second) > tokenOf(first))
      yield* guards(port, "b", second.fencingToken)
      yield* two.release("b")
      const root = yield* postgresClient(port)
      yield* root`UPDATE effect_lock SET expires_at = 'epoch'`
      // Its token is ahead of the clock: a new row would begin below it.
      assert.strictEqual(yield* on(root)(Sql.prune({ olderThan: "10 minutes" })), 0)
      yield* step(hour)
      yield* until(
        "the clock has passed it",
        Effect.map(on(root)(Sql.prune({ olderThan: "10 minutes" })), (count) => count === 1)
      )
      assert.isTrue(tokenOf(yield* two.acquire("c")) > tokenOf(second))
    }))
})
