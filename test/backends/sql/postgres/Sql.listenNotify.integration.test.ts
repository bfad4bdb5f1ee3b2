/**
 * Waiters on PostgreSQL that are woken by NOTIFY, and how they fall back to polling.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Fiber, Logger, Option, Scope } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { failureOf, type Operations, refused } from "../../../support/backends/operations.ts"
import { operations } from "../../../support/backends/redisLocks.ts"
import { locksOn, on, type Open, postgresClient } from "../../../support/backends/sqlClients.ts"
import { pgbouncerDatabase, postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { immediately } from "../../../support/immediately.ts"
import { closedPort } from "../../../support/servers/closedPort.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { hasPostgres, postgresServer } from "../../../support/servers/PostgresServer.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { sized } from "../../../support/size.ts"
import { inTime, until } from "../../../support/until.ts"

const size = sized({ whole: { waiters: 100, cuts: 20 }, sample: { waiters: 20, cuts: 3 } })

const listen = { wakeUp: "listen" } as const

const migrated = (open: Open) => Effect.tap(open, (root) => on(root)(Sql.migrate()))
const process = (open: Open) => Effect.map(Effect.flatMap(open, (client) => locksOn(client, listen)), operations)

/** Collects what is logged. */
const listener = (logged: Array<string>) =>
  Logger.layer([Logger.make(({ message }) => void logged.push(String(message)))])

/** How many connections of the database listen. */
const listeners = (root: SqlClient) =>
  Effect.map(
    root`SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'LISTEN%'`,
    ({ length }) => length
  )

/** Whether a release wakes `waiter`. It does not poll, because the test makes each attempt. */
const isWoken = (holder: Operations, waiter: Operations, timeout: Duration.Input = "2 seconds") =>
  Effect.gen(function*() {
    const { handle } = yield* holder.acquire("holder")
    yield* waiter.queue("waiter")
    const awaitingTurn = yield* Effect.forkChild(Effect.option(waiter.awaitTurn("waiter")), immediately)
    yield* holder.release("holder", handle)
    const wakeUp = Option.flatten(yield* Effect.timeoutOption(Fiber.join(awaitingTurn), timeout))
    const taken = yield* waiter.acquire("waiter", { willWait: true })
    yield* waiter.release("waiter", taken.handle)
    return Option.isSome(wakeUp)
  })

it.live("wakeUp listen refuses a client with one connection, which would leave none for renewals", () =>
  Effect.gen(function*() {
    const client = yield* postgresClient(yield* closedPort, { maxConnections: 1 })
    assert.match((yield* Effect.flip(locksOn(client, listen))).message, /Misconfigured: .*needs two or more/)
  }))

describe.skipIf(!hasPostgres)("waiters on PostgreSQL", { concurrent: true }, () => {
  const database = postgresDatabase()

  it.live("waiters are served in order of arrival, with one wake-up each", () =>
    Effect.gen(function*() {
      const open = yield* database
      yield* migrated(open)
      const first = yield* process(open)
      const others = yield* Effect.forEach(
        ["a", "b", "c", "d"],
        (ownerId) => Effect.map(process(open), (verbs) => ({ ownerId, verbs }))
      )
      let { handle } = yield* first.acquire("first")
      for (const { ownerId, verbs } of others) {
        yield* verbs.queue(ownerId)
      }
      let holder = { ownerId: "first", verbs: first }
      for (const next of others) {
        yield* holder.verbs.release(holder.ownerId, handle)
        yield* inTime(`${next.ownerId} is woken`, next.verbs.awaitTurn(next.ownerId))
        for (const other of others) {
          if (other !== next && other !== holder) {
            refused(yield* other.verbs.tryAcquire(`hasty ${other.ownerId}`))
          }
        }
        handle = (yield* next.verbs.acquire(next.ownerId, { willWait: true })).handle
        holder = next
      }
    }))

  it.live("a dead waiter is skipped after two seconds, and a waiter that leaves passes its turn on", () =>
    Effect.gen(function*() {
      const open = yield* database
      yield* migrated(open)
      const [holder, dead, leaving, last] = yield* Effect.all([
        process(open),
        process(open),
        process(open),
        process(open)
      ])
      const { handle } = yield* holder.acquire("holder")
      yield* dead.queue("dead")
      yield* leaving.queue("leaving")
      yield* last.queue("last")
      yield* holder.release("holder", handle)
      const { holders, retryAfter } = refused(yield* last.tryAcquire("last", { willWait: true }))
      assert.deepStrictEqual(holders, [])
      assert.isAtMost(Duration.toMillis(Option.getOrThrow(retryAfter)), 2000)
      yield* dead.release("dead")
      yield* inTime("the second is woken", leaving.awaitTurn("leaving"))
      yield* leaving.release("leaving")
      yield* inTime("the third is woken", last.awaitTurn("last"))
      // The third waiter never claims the lock either.
      yield* until("somebody else gets it", Effect.map(holder.tryAcquire("late"), ({ _tag }) => _tag === "Acquired"))
    }))

  const expiries = [
    ["the first waiter whose entry has not expired", { crashed: 1 }, "first"],
    ["the waiter that asked last, if all entries have expired", { crashed: 1, first: 2, second: 3 }, "second"]
  ] as const
  for (const [whom, expiredAt, woken] of expiries) {
    it.live(`a cooldown is announced to ${whom}`, () =>
      Effect.gen(function*() {
        const open = yield* database
        const root = yield* migrated(open)
        const [holder, waiters] = [yield* process(open), yield* process(open)]
        const { handle } = yield* holder.acquire("holder")
        for (const ownerId of ["crashed", "first", "second"]) yield* waiters.queue(ownerId)
        // The other entries expire far in the future, and the later one last.
        for (const [owner, second] of Object.entries({ first: 9e10, second: 9e10 + 1, ...expiredAt })) {
          const entry = `${owner}%-${String(second).padStart(11, "0")}`
          yield* root`UPDATE effect_lock SET queue = regexp_replace(queue, ${`${owner}%-[0-9]+`}, ${entry})`
        }
        yield* holder.release("holder", handle, { closedFor: "1 hour" })
        yield* inTime(`${woken} is woken`, waiters.awaitTurn(woken))
      }))
  }

  it.live("a waiter that gives up during an outage leaves the queue when the database is back", () =>
    Effect.gen(function*() {
      const open = yield* database
      const root = yield* migrated(open)
      const [{ name = "", port = 0 } = {}] = yield* root<{ port: number; name: string }>`
        SELECT inet_server_port() AS port, current_database() AS name`
      const proxy = yield* faultProxy(port)
      const holder = yield* process(open)
      const waiter = yield* process(postgresClient(proxy.port, { database: name }))
      const isQueued = Effect.map(root<{ queue: string }>`SELECT queue FROM effect_lock`, ([row]) => row?.queue !== "")
      yield* holder.acquire("holder")
      yield* waiter.queue("waiter")
      yield* proxy.refuse
      yield* failureOf(waiter.release("waiter"))
      assert.isTrue(yield* isQueued)
      yield* proxy.listen
      yield* until("it has left", Effect.map(isQueued, (inQueue) => !inQueue))
      assert.strictEqual(yield* holder.holder, "holder")
    }))

  it.live("a layer's waiters share one listening connection, are served although it is cut repeatedly, and leave none open", () =>
    Effect.gen(function*() {
      const open = yield* database
      const root = yield* migrated(open)
      const holder = operations(yield* Effect.flatMap(open, locksOn))
      const scope = yield* Scope.fork(yield* Effect.scope)
      const locks = yield* Scope.provide(Effect.flatMap(open, (client) => locksOn(client, listen)), scope)
      const keys = Array.from({ length: size.waiters }, (_, index) => `k${index}`)
      const held = yield* Effect.forEach(keys, (key) => holder.acquire("holder", { key, ttl: Duration.hours(1) }))
      const waiting = yield* Effect.forEach(keys, (key) =>
        withLock(key, { outageBudget: "5 minutes" }).pipe(
          Effect.scoped,
          Effect.provideService(LockBackend, locks),
          Effect.forkDetach(immediately)
        ))
      const oneListens = until(
        "one connection listens",
        Effect.map(listeners(root), (count) => {
          assert.isAtMost(count, 1)
          return count === 1
        })
      )
      for (let cut = 0; cut < size.cuts; cut++) {
        yield* oneListens
        yield* root`SELECT pg_terminate_backend(pid, 20000) FROM pg_stat_activity
          WHERE datname = current_database() AND query LIKE 'LISTEN%'`
      }
      yield* oneListens
      for (const [index, { handle }] of held.entries()) {
        yield* holder.release("holder", handle, { key: keys[index]! })
      }
      yield* inTime("all are served", Effect.forEach(waiting, Fiber.join))
      yield* Scope.close(scope, yield* Effect.exit(Effect.void))
      yield* until("nobody listens", Effect.map(listeners(root), (count) => count === 0))
    }))

  it.live("waiters hold no transaction open, which CREATE INDEX CONCURRENTLY would wait for", () =>
    Effect.gen(function*() {
      const open = yield* database
      const root = yield* migrated(open)
      yield* root`CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id`
      const layers = yield* Effect.all(Array.from({ length: 6 }, () => process(open)))
      const waiting = yield* Effect.scoped(Effect.gen(function*() {
        yield* withLock("k")
        const waiting = yield* Effect.forEach(layers, ({ backend }) =>
          withLock("k").pipe(
            Effect.scoped,
            Effect.provideService(LockBackend, backend),
            Effect.forkDetach(immediately)
          ))
        const inQueue = Effect.map(
          root<{ queue: string }>`SELECT queue FROM effect_lock`,
          ([row]) => row?.queue.split("||").length === layers.length
        )
        yield* until("all are queued", inQueue)
        yield* inTime("the index is built", root.unsafe("CREATE INDEX CONCURRENTLY ON orders (id)").unprepared)
        return waiting
      })).pipe(Effect.provideService(LockBackend, (yield* process(open)).backend))
      yield* inTime("all are served", Effect.forEach(waiting, Fiber.join))
    }))

  it.live("waiters poll while PostgreSQL's notification queue is full, and releases still work", () =>
    Effect.gen(function*() {
      const open = yield* database
      const root = yield* migrated(open)
      // As when some session listens inside of a transaction, and others have sent 8 GB since.
      yield* root`CREATE SCHEMA own`
      yield* root`CREATE TABLE own.messages ()`
      yield* root.unsafe(
        `CREATE FUNCTION own.pg_notify(channel text, payload text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        IF EXISTS (SELECT 1 FROM own.messages) THEN RAISE EXCEPTION 'full' USING ERRCODE = '54000'; END IF;
        PERFORM pg_catalog.pg_notify(channel, payload);
      END $$`
      )
      yield* root.unsafe(`DO $$ BEGIN
        EXECUTE format('ALTER DATABASE %I SET search_path = own, pg_catalog, public', current_database());
      END $$`)
      const [holder, waiter, late] = [yield* process(open), yield* process(open), yield* process(open)]
      const logged: Array<string> = []
      yield* Effect.gen(function*() {
        const { handle } = yield* holder.acquire("a")
        yield* waiter.queue("b")
        yield* root`INSERT INTO own.messages DEFAULT VALUES`
        assert.strictEqual(yield* holder.release("a", handle), "Released")
        yield* waiter.acquire("b", { willWait: true })
        yield* late.queue("c")
        assert.isFalse(yield* Effect.isSuccess(late.awaitTurn("c")))
        assert.strictEqual(yield* holder.breakLock("b", true), "Broken")
        const last = yield* late.acquire("c", { willWait: true })
        yield* waiter.queue("d")
        assert.strictEqual(yield* late.release("c", last.handle, { closedFor: "1 hour" }), "Released")
      }).pipe(Effect.provide(listener(logged)))
      assert.lengthOf(new Set(logged), 2)
      for (const line of logged) assert.match(line, /fall back to polling: .* is full/)
    }))

  it.live("waiters poll while their listening connection is silent, and get wake-ups again afterwards", () =>
    Effect.gen(function*() {
      const { port } = yield* postgresServer()
      yield* migrated(postgresClient(port))
      const proxy = yield* faultProxy(port, "LISTEN")
      const holder = yield* process(postgresClient(port))
      const waiter = yield* process(postgresClient(proxy.port))
      const logged: Array<string> = []
      yield* Effect.gen(function*() {
        assert.isTrue(yield* isWoken(holder, waiter, "2 minutes"))
        yield* proxy.silenceMarked
        assert.isFalse(yield* isWoken(holder, waiter))
        yield* until("the layer subscribes again", Effect.map(isWoken(holder, waiter), () => logged.length === 2))
        assert.isTrue(yield* isWoken(holder, waiter, "2 minutes"))
      }).pipe(Effect.provide(listener(logged)))
      assert.match(logged[0]!, /fall back to polling/)
      assert.match(logged[1]!, /get wake-ups again/)
    }))
})

describe.skipIf(!hasPostgres || !isInstalled("pgbouncer"))(
  "waiters behind a pooler, where LISTEN receives nothing",
  { concurrent: true },
  () => {
    const database = pgbouncerDatabase()

    it.live("waiters poll, and the layer logs why", () =>
      Effect.gen(function*() {
        const open = yield* database
        yield* migrated(open)
        const logged: Array<string> = []
        yield* Effect.gen(function*() {
          const [one, two] = [yield* process(open), yield* process(open)]
          const { handle } = yield* one.acquire("a")
          yield* two.queue("b")
          yield* until("it gives up listening", () => logged.length > 0)
          assert.isTrue(Exit.isFailure(yield* Effect.exit(two.awaitTurn("b"))))
          yield* one.release("a", handle)
          yield* two.acquire("b", { willWait: true })
        }).pipe(Effect.provide(listener(logged)))
        assert.lengthOf(logged, 1)
        assert.match(
          logged[0]!,
          /^waiters in this process fall back to polling: LISTEN receives nothing: .* a pooler in transaction mode/
        )
      }))
  }
)
