/** A wrapper that spreads its inner backend keeps the features that depend on private fields. */
import { SqliteClient } from "@effect/sql-sqlite-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer, Option } from "effect"
import { Job, Lock, LockBackend, PersistentLock, withLock } from "effect-lock"
import * as SqlLock from "effect-lock/layers/Sql"
import { FaultyBackend } from "effect-lock/testing"

const sql = SqlLock.layer({ namespace: "billing", migrate: true })

const logging = Layer.effect(
  LockBackend,
  Effect.flatMap(
    LockBackend,
    (inner) =>
      LockBackend.make({ ...inner, tryAcquire: (request) => Effect.tap(inner.tryAcquire(request), Effect.logDebug) })
  )
)

describe.each([
  { name: "a wrapper as in the manual", wrapper: Layer.provide(logging, sql) },
  { name: "FaultyBackend", wrapper: FaultyBackend.layer(sql) }
])("$name", ({ wrapper }) => {
  const wrapped = Effect.provide(Layer.provideMerge(wrapper, SqliteClient.layer({ filename: ":memory:" })))

  it.effect("keeps the namespace, and guards transactions in it", () =>
    wrapped(Lock.scoped(Effect.gen(function*() {
      assert.strictEqual((yield* LockBackend).namespace, "billing")
      assert.strictEqual(yield* SqlLock.fenced(yield* withLock("k"))(Effect.succeed("written")), "written")
    }))))

  it.effect("runs a job once within its cooldown", () =>
    wrapped(Effect.gen(function*() {
      const job = Job.guard(Effect.succeed("ran"), "k", { atMostFor: "2 hours", atLeastFor: "1 hour" })
      assert.deepStrictEqual([yield* job, yield* job], [Option.some("ran"), Option.none()])
    })))

  it.effect("has persistent locks", () =>
    wrapped(Effect.gen(function*() {
      const receipt = yield* PersistentLock.acquire("k", { owner: "run", ttl: "1 hour", wait: 0 })
      yield* PersistentLock.extend("k", { ...receipt, ttl: "2 hours" })
      assert.isTrue(yield* PersistentLock.release("k", receipt))
    })))
})
