import { SqliteClient } from "@effect/sql-sqlite-node"
import { assert, describe, expect, it, onTestFinished } from "@effect/vitest"
import { Effect, Fiber, type Layer, Stream } from "effect"
import { InvalidLockRequest, Lock, type LockBackend, Permits, withLock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import * as Sql from "effect-lock/layers/Sql"
import { acquire, fromLayer } from "effect-lock/promises"
import { assertHeld } from "effect-lock/promises/sql"
import { Doubles } from "effect-lock/testing"
import { SqlClient } from "effect/sql/SqlClient"
import { TestClock } from "effect/testing"
import * as RecordParts from "../../src/backends/records/parts.ts"
import * as SqlParts from "../../src/backends/sql/parts/columnFormat.ts"

const sqlite = SqliteClient.layer({ filename: ":memory:" })

describe("Doubles.like", () => {
  const unsupported: ReadonlyArray<[Doubles.BackendName, RegExp, Effect.Effect<unknown, Error, LockBackend>]> = [
    ["gcs", /at least 10/, Lock.guard(Effect.void, "k", { ttl: "5 seconds" })],
    ["redlock", /maxTtl/, Lock.guard(Effect.void, "k", { ttl: "6 minutes" })],
    ["file", /memory-like-file.*SQLite.*withLockOfAny/, Permits.make("k", 2).withPermit(Effect.void)],
    ["etcd", /can't drain/, Lock.break("k", "owner")],
    ["memcached", /list/, Stream.runCollect(Lock.list(""))]
  ]
  it.effect.each(unsupported)(
    "rejects a call that works in memory: %s",
    ([name, message, call]) =>
      Effect.gen(function*() {
        yield* Effect.provide(call, Memory.layer())
        assert.match((yield* Effect.flip(Effect.provide(call, Doubles.like(name)))).message, message)
      })
  )

  it.each(["postgresql", "constructor", undefined])("lists the names if it is given %s", (name) => {
    assert.throws(() => Doubles.like(name as never), InvalidLockRequest, /"postgres", "mysql"/)
  })

  for (const [name, { maxHolders }] of [["s3", RecordParts], ["sqlite", SqlParts]] as const) {
    it.effect(`makes readers wait beyond the limit of ${name}`, () =>
      Effect.gen(function*() {
        let started = 0
        const read = Effect.sync(() => started++).pipe(Effect.andThen(Effect.sleep("2 seconds")), Lock.guardRead("k"))
        yield* Effect.forkChild(Effect.replicateEffect(read, maxHolders + 5, { concurrency: "unbounded" }))
        yield* TestClock.adjust("1 second")
        assert.strictEqual(started, maxHolders)
        yield* TestClock.adjust("10 seconds")
        assert.strictEqual(started, maxHolders + 5)
      }).pipe(Effect.provide(Doubles.like(name))))
  }

  it.effect.each(["gcs", "memcached"] as const)(
    "shows operators the holder's own token on %s",
    (name) =>
      Effect.gen(function*() {
        const { fencingToken } = yield* withLock("k")
        const holders = [...yield* Lock.inspect("k"), ...(yield* Lock.status("k")).holders]
        assert.deepStrictEqual(holders.map((holder) => holder.fencingToken), [fencingToken, fencingToken])
      }).pipe(Effect.scoped, Effect.provide(Doubles.like(name)))
  )
})

describe("a transaction guard on a double", () => {
  it.effect.each(["postgres", "mysql", "sqlite"] as const)(
    "commits an hour after a hand-over on %s",
    (name) =>
      Effect.gen(function*() {
        const sql = yield* SqlClient
        const first = yield* withLock("k")
        const waiting = yield* Effect.forkChild(withLock("k"), { startImmediately: true })
        yield* first.release
        const second = yield* Fiber.join(waiting)
        assert.strictEqual(second.ownerId, first.ownerId)
        yield* TestClock.adjust("1 hour")
        yield* sql.withTransaction(Sql.assertHeld(second))
        yield* sql`CREATE TABLE notes AS SELECT 'written'`.pipe(Sql.fenced(second))
        assert.deepStrictEqual(yield* sql`SELECT * FROM notes`.values, [["written"]])
      }).pipe(Effect.scoped, Effect.provide([Doubles.like(name, { defaults: { handOver: "1 second" } }), sqlite]))
  )

  it.effect("rejects the leases of other backends, even if a SQL double is provided", () =>
    Effect.gen(function*() {
      const write = Effect.flatMap(
        withLock("k"),
        (lease) => Effect.provide(Sql.fenced(lease)(Effect.void), [Doubles.like("sqlite"), sqlite])
      )
      for (const locks of [Memory.layer(), Doubles.like("redis")]) {
        assert.strictEqual((yield* write.pipe(Effect.scoped, Effect.provide(locks), Effect.flip))._tag, "Misconfigured")
      }
    }))

  const query = () => Promise.reject(new Error("a statement was sent"))
  const holdOn = async (layer: Layer.Layer<LockBackend>) => {
    const locks = fromLayer(layer)
    const held = await acquire(locks, "k")
    onTestFinished(() => held.release().finally(() => locks.close()))
    return held
  }

  it.each(["postgres", "mysql"] as const)("notices a break in async code on %s", async (name) => {
    const layer = Doubles.like(name, { store: Memory.makeStoreUnsafe() })
    const held = await holdOn(layer)
    await assertHeld(held, query)
    const breakNow = Effect.flatMap(Lock.inspect("k"), ([holder]) => Lock.break("k", holder!.ownerId, { now: true }))
    await Effect.runPromise(Effect.provide(breakNow, layer))
    await expect(assertHeld(held, query)).rejects.toMatchObject({ _tag: "LockLost", reason: "Gone" })
  })

  it.each(["sqlite", "redis"] as const)("is refused in async code on %s", async (name) => {
    await expect(assertHeld(await holdOn(Doubles.like(name)), query)).rejects.toBeInstanceOf(InvalidLockRequest)
  })
})
