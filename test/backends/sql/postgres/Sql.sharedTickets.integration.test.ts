/** Concurrent calls with `supersede`, whose tickets share statements on PostgreSQL. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Latch } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { TestClock } from "effect/testing"
import { Unreachable } from "../../../../src/LockError.ts"
import { locksOn } from "../../../support/backends/sqlClients.ts"
import { postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { until } from "../../../support/until.ts"
import { all, keysOf, outcomeOf, sharedLocks } from "./sharedLocks.ts"

const postgres = postgresDatabase()
const keys = keysOf(20)
const allOk = keys.map(() => "ok")
const broken = Effect.fail(new Unreachable({ detail: "the connection ended" }))
const newest = { supersede: true } as const

describe.skipIf(!hasPostgres)("concurrent calls with supersede on PostgreSQL", () => {
  it.effect("two hundred calls need fewer statements than one for each", () =>
    Effect.gen(function*() {
      const { burst, sent } = yield* sharedLocks(postgres)
      assert.deepStrictEqual(new Set(yield* burst(keysOf(200), newest)), new Set(["ok"]))
      assert.isBelow(sent.length, 200)
    }))

  it.effect("a lone call shares nothing", () =>
    Effect.gen(function*() {
      const { burst, sent } = yield* sharedLocks(postgres)
      yield* burst(["key"], newest)
      assert.deepStrictEqual(sent, ["other", "other", "other", "other"])
    }))

  for (const kind of ["attempts", "reads"] as const) {
    it.effect(`a connection that ends with the reply to shared ${kind} fails no call`, () =>
      Effect.gen(function*() {
        const { burst, once } = yield* sharedLocks(postgres)
        const caught = once(kind, (send) => Effect.andThen(send, broken))
        assert.deepStrictEqual(yield* burst(keys, newest), allOk)
        yield* Effect.asVoid(caught)
      }))
  }

  it.effect("expired tickets, which the shared statement skips, are taken over", () =>
    Effect.gen(function*() {
      const { burst, root } = yield* sharedLocks(postgres)
      yield* burst(keys, newest)
      yield* root`UPDATE effect_lock SET expires_at = now()`
      assert.deepStrictEqual(yield* burst(keys, newest), allOk)
    }))

  it.effect("a shared read from a read-only session is repeated as a write", () =>
    Effect.gen(function*() {
      const { burst, once } = yield* sharedLocks(postgres)
      const outdated = { read_only: "on", metadata: JSON.stringify({ call: "another", calledAt: "0", rank: "" }) }
      const fromReplica = (rows: unknown) => (rows as ReadonlyArray<object>).map((row) => ({ ...row, ...outdated }))
      const caught = once("reads", Effect.map(fromReplica))
      assert.deepStrictEqual(yield* burst(keys, newest), allOk)
      yield* Effect.asVoid(caught)
    }))

  it.effect("a shared poll stops exactly the holders that another process has superseded", () =>
    Effect.gen(function*() {
      const { link, open, provide, sent } = yield* sharedLocks(postgres)
      const options = { supersede: true, ttl: "1 hour", operationTimeout: "10 minutes" } as const
      const inside = new Set<string>()
      const work = (key: string) =>
        Effect.acquireUseRelease(
          Effect.sync(() => inside.add(key)),
          () => Effect.never,
          () => Effect.sync(() => inside.delete(key))
        )
      const hold = (key: string) => outcomeOf(Lock.guard(work(key), key, options))
      yield* Effect.forkChild(provide(Effect.forEach(keys, hold, all)))
      yield* until("all are inside", () => inside.size === keys.length)
      sent.length = 0
      const taken = keys.filter((_, n) => n % 2 === 1)
      const rival = yield* Effect.forkChild(Effect.provideService(
        Effect.forEach(taken, (key) => Lock.guard(Effect.void, key, options), all),
        LockBackend,
        yield* locksOn(yield* open, {})
      ))
      // No poll is answered while the clock moves, so the others have to queue behind the first ones.
      const replies = Latch.makeUnsafe(true)
      link.instead = (_, send) => replies.whenOpen(send)
      const poll = Effect.all([replies.close, TestClock.adjust(250), replies.open])
      const hasEnded = Effect.map(poll, () => rival.pollUnsafe() !== undefined)
      yield* until("the newer calls have run", hasEnded)
      yield* Fiber.join(rival)
      assert.sameMembers([...inside], keys.filter((key) => !taken.includes(key)))
      assert.include(sent, "reads")
    }))
})
