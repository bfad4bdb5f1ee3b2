/**
 * The SQL layer's options, its table, and its use inside transactions, on SQLite.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Option, Stream } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import { locksOn, on } from "../../support/backends/sqlClients.ts"
import { sqliteDatabase } from "../../support/backends/sqlDatabases.ts"
import { acceptOddSpellings } from "../../support/servers/variables.ts"

/** Two clients of an empty database. */
const two = Effect.flatMap(sqliteDatabase, (open) => Effect.all([open, open]))

describe("the options of locks in SQL", () => {
  const refused: ReadonlyArray<readonly [options: object, message: RegExp]> = [
    [{ table: "" }, /table .*"table" or "schema.table"/],
    [{ table: "a.b.c" }, /table .*"table" or "schema.table"/],
    [{ table: 7 }, /table .*"table" or "schema.table"/],
    [{ table: "x".repeat(64) }, /1 to 63 bytes/],
    [{ createSchema: "true" }, /createSchema is "true"; allowed: true or false/],
    [{ createSchema: true, table: "main.locks" }, /createSchema is only for PostgreSQL/],
    [{ namespace: "a\nb" }, /namespace/],
    [{ wakeUp: "push" }, /wakeUp is "push"; allowed: "poll" or "listen"/],
    [{ wakeUp: "listen" }, /PostgreSQL client that can listen/],
    [{ connections: 0 }, /connections is 0; allowed: a whole number of 1 or more/],
    [{ connections: 1.5 }, /connections is 1.5; allowed/],
    [{ connections: "2" }, /connections is "2"; allowed/],
    [{ spare: true }, /spare is true; allowed: false, or the function layer of the client's driver/],
    [{ spare: () => 7 }, /spare is .*; allowed: false, or/],
    [{ defaults: { ttl: -1 } }, /the defaults: ttl/]
  ]
  it.live("the layer, a guard, migrate and prune refuse an unknown option", () =>
    Effect.gen(function*() {
      const [client] = yield* two
      const misspelt = { namespace: "app", tabel: "locks" } as Sql.Options
      const lease = { key: "k", ownerId: "nobody", fencingToken: Option.some(1n) }
      const errors = [
        yield* Effect.flip(locksOn(client, misspelt)),
        yield* Effect.flip(on(client)(Sql.migrate(misspelt))),
        yield* Effect.flip(on(client)(Sql.prune({ olderThan: "1 day", ...misspelt }))),
        yield* Effect.flip(on(client)(Sql.fenced(lease, misspelt)(Effect.void)))
      ]
      for (const { message } of errors) assert.match(message, /"tabel" is an unknown option; .*did you mean "table"/)
    }))

  it.live("a guard and migrate accept all options of their layer", () =>
    Effect.gen(function*() {
      const [client] = yield* two
      const options: Required<Sql.Options> = {
        table: "locks",
        namespace: "app",
        migrate: true,
        createSchema: false,
        wakeUp: "poll",
        connections: 1,
        spare: false,
        defaults: {}
      }
      yield* on(client)(Sql.migrate(options))
      const lease = { key: "k", ownerId: "nobody", fencingToken: Option.some(1n) }
      assert.deepInclude(yield* Effect.flip(on(client)(Sql.fenced(lease, options)(Effect.void))), { _tag: "LockLost" })
    }))

  for (const [options, message] of refused) {
    it.live(`building the layer with ${JSON.stringify(options).slice(0, 60)} fails with Misconfigured`, () =>
      Effect.gen(function*() {
        const [client] = yield* two
        const { operation, reason } = yield* Effect.flip(locksOn(client, options))
        assert.strictEqual(operation, "build")
        assert.strictEqual(reason._tag, "Misconfigured")
        assert.match(reason.detail, message)
      }))
  }
})

describe("the lock table", () => {
  it.live("without the table, a call fails with Misconfigured and points to migrate", () =>
    Effect.gen(function*() {
      const [client] = yield* two
      const locks = yield* locksOn(client)
      const failure = yield* Effect.flip(Effect.scoped(withLock("k")).pipe(Effect.provideService(LockBackend, locks)))
      assert.strictEqual(failure._tag, "LockBackendError")
      assert.match(failure.message, /effect_lock is missing, .*\?table=.*: run the command effect-lock migrate/)
    }))

  it.live("the table can have any name, which is never read as SQL", () =>
    Effect.gen(function*() {
      const [client, other] = yield* two
      yield* acceptOddSpellings
      const table = "a \"quoted\"; DROP TABLE x; --"
      yield* on(client)(Sql.migrate({ table }))
      yield* on(client)(Sql.migrate({ table }))
      const [locks, others] = [yield* locksOn(client, { table }), yield* locksOn(other, { table })]
      const held = yield* Effect.scoped(Effect.andThen(
        withLock("k").pipe(Effect.provideService(LockBackend, locks)),
        Stream.runCollect(Lock.list()).pipe(Effect.provideService(LockBackend, others))
      ))
      assert.deepStrictEqual(held.map(({ key }) => key), ["k"])
    }))
})

describe("a transaction on the layer's only connection", () => {
  it.live("an attempt or a release inside the transaction fails with Misconfigured instead of hanging", () =>
    Effect.gen(function*() {
      const [client] = yield* two
      yield* on(client)(Sql.migrate())
      const locks = yield* locksOn(client)
      const budget = Duration.minutes(1)
      const request = { key: "k", ownerId: "a", budget }
      const taking = locks.tryAcquire({ ...request, ttl: budget, metadata: {}, willWait: false })
      const releasing = locks.release({ ...request, handle: Option.none(), unanswered: false })
      for (const verb of [Effect.asVoid(taking), Effect.asVoid(releasing)]) {
        const { message } = yield* Effect.flip(client.withTransaction(verb))
        assert.match(
          message,
          /Misconfigured: .*has one connection.*Take it outside, or give the locks a client of their own/
        )
        assert.isTrue(Exit.isSuccess(yield* Effect.exit(verb)))
      }
    }))
})
