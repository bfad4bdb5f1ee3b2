/**
 * The cost of a lock on PostgreSQL: statements, disk writes, and attempts for each change of holder.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import { CurrentTransformer } from "effect/sql/Statement"
import { refused } from "../../support/backends/operations.ts"
import { operations } from "../../support/backends/redisLocks.ts"
import { locksOn, on, postgresClient } from "../../support/backends/sqlClients.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { until } from "../../support/until.ts"

const server = oncePerFile(postgresServer())

/** A third of it is for opening the connection that listens. */
const longBudget = Duration.minutes(3)

/** Each test has its own namespace. */
const setUp = (namespace: string) =>
  Effect.gen(function*() {
    const { port } = yield* server
    const root = yield* postgresClient(port)
    yield* on(root)(Sql.migrate())
    return { port, root, locks: operations(yield* locksOn(yield* postgresClient(port), { namespace })) }
  })

/** How many statements it sends. */
const statementsOf = <A, E>(self: Effect.Effect<A, E>) =>
  Effect.gen(function*() {
    let sent = 0
    yield* Effect.provideService(self, CurrentTransformer, (statement) => {
      sent++
      return Effect.succeed(statement)
    })
    return sent
  })

describe.skipIf(!hasPostgres)("the cost of a lock on PostgreSQL", () => {
  it.live("a grant, a refusal, a renewal and a release are one statement each", () =>
    Effect.gen(function*() {
      const { locks } = yield* setUp("statements")
      yield* locks.holder
      for (const round of ["of a new name", "of a known name"]) {
        let handle = ""
        const take = Effect.map(locks.acquire("a"), (grant) => void (handle = grant.handle))
        assert.strictEqual(yield* statementsOf(take), 1, `the grant ${round}`)
        assert.strictEqual(yield* statementsOf(locks.tryAcquire("b")), 1, `the refusal ${round}`)
        assert.strictEqual(yield* statementsOf(Effect.suspend(() => locks.renew("a", handle))), 1, `a renewal ${round}`)
        const release = Effect.suspend(() => locks.release("a", handle))
        assert.strictEqual(yield* statementsOf(release), 1, `the release ${round}`)
      }
    }))

  it.live("joining an existing queue is one statement, and so is the grant to the first waiter", () =>
    Effect.gen(function*() {
      const { locks, port } = yield* setUp("line")
      const waiter = operations(yield* locksOn(yield* postgresClient(port), { namespace: "line", wakeUp: "listen" }))
      const { handle } = yield* locks.acquire("a", { ttl: Duration.hours(1) })
      yield* waiter.queue("b", { budget: longBudget })
      assert.strictEqual(yield* statementsOf(waiter.queue("c")), 1)
      yield* locks.release("a", handle)
      assert.strictEqual(yield* statementsOf(waiter.acquire("b", { willWait: true })), 1)
    }))

  it.live("a refusal writes nothing", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp("writes")
      const written = Effect.map(
        root<{ at: string }>`SELECT pg_current_wal_insert_lsn()::text AS at`,
        ([row]) => row?.at
      )
      /** The server writes for itself too, now and then. */
      const writesNothing = (self: Effect.Effect<unknown, unknown>) =>
        Effect.gen(function*() {
          const before = yield* written
          yield* Effect.repeat(self, { times: 20 })
          return before === (yield* written)
        })
      yield* locks.acquire("a", { ttl: Duration.hours(1) })
      yield* until("a refusal writes nothing", writesNothing(Effect.map(locks.tryAcquire("b"), refused)))
      yield* until("inspect writes nothing", writesNothing(locks.holder))
      assert.isFalse(yield* writesNothing(locks.acquire("a")))
    }))

  it.live("50 waiters with wake-ups need about one attempt each", () =>
    Effect.gen(function*() {
      const { locks: holder, port } = yield* setUp("tries")
      const count = 50
      // Each process has its LISTEN.
      const client = yield* postgresClient(port, { maxConnections: count + 10 })
      const { handle } = yield* holder.acquire("holder", { ttl: Duration.hours(1) })
      let tries = 0
      const served: Array<string> = []
      const owners = Array.from({ length: count }, (_, index) => `waiter ${index}`)
      const waiting = yield* Effect.forEach(owners, (ownerId) =>
        Effect.gen(function*() {
          const waiter = operations(yield* locksOn(client, { namespace: "tries", wakeUp: "listen" }))
          yield* waiter.queue(ownerId, { budget: longBudget })
          return yield* Effect.forkChild(Effect.gen(function*() {
            while (true) {
              yield* waiter.awaitTurn(ownerId)
              tries++
              const reply = yield* waiter.tryAcquire(ownerId, { willWait: true })
              if (reply._tag === "Held") continue
              served.push(ownerId)
              return yield* waiter.release(ownerId, reply.handle)
            }
          }))
        }))
      yield* holder.release("holder", handle)
      yield* Effect.forEach(waiting, Fiber.join)
      assert.deepStrictEqual(served, owners)
      assert.isAtMost(tries / count, 1.5)
    }))
})
