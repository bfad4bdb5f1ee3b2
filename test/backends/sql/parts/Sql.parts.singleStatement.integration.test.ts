/** PostgreSQL grants a free permit in one statement. These are the races in which that grant could be wrong. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber } from "effect"
import { malformedRow } from "../../../../src/backends/sql/table/row.ts"
import { tokenOf } from "../../../support/backends/operations.ts"
import { postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { until } from "../../../support/until.ts"
import { budget, hours, intercepting, of, partsOn, type Sent, setUp, withEditedSql } from "./parts.ts"

const postgres = { database: postgresDatabase() }
const third = of(1, 3)

/** What other processes do after the statement has begun, and whether a third of the lock is still free then. */
const overtakers = [
  ["two permits are taken", true, [of(2, 3)]],
  ["all permits are taken", false, [of(2, 3), third]],
  ["a permit with a lower limit is taken", false, [of(1, 1)]],
  ["the whole lock is taken", false, [undefined]]
] as const

describe.skipIf(!hasPostgres)("a free permit in PostgreSQL", { concurrent: true }, () => {
  it.live("a permit takes one statement for a new key, a released key, and beside other holders", () =>
    Effect.gen(function*() {
      const { root } = yield* setUp(postgres)
      let sent = 0
      const locks = yield* partsOn(intercepting(root, (_, send) => Effect.andThen(Effect.sync(() => sent++), send)))
      yield* locks.holders
      const take = (ownerId: string) =>
        Effect.suspend(() => {
          sent = 0
          return Effect.tap(locks.take(ownerId, third), () => Effect.sync(() => assert.strictEqual(sent, 1, ownerId)))
        })
      const first = yield* take("new")
      yield* locks.releaseGrant(first)
      const grants = [first, yield* take("released"), yield* take("second"), yield* take("third")]
      assert.isFalse(yield* locks.gets("fourth", third))
      assert.deepStrictEqual(yield* locks.holders, ["released", "second", "third"])
      assert.isTrue(grants.every((grant, n) => n === 0 || tokenOf(grant) >= tokenOf(grants[n - 1]!) + 64n))
      for (const grant of grants.slice(1)) assert.isTrue(yield* locks.tryRenew(grant))
    }))

  for (const row of ["no row", "a released row"]) {
    it.live.each(overtakers)(
      `the statement counts grants that commit after it began on ${row}: %s`,
      ([, isFree, parts]) =>
        Effect.gen(function*() {
          const { locks, open, root } = yield* setUp(postgres)
          if (row !== "no row") yield* locks.releaseGrant(yield* locks.take("earlier", third))
          // The statement has its snapshot, and waits for the gate before it looks at the row.
          const gate = "(SELECT true FROM pg_advisory_xact_lock(7)) AND "
          const gated = yield* partsOn(
            withEditedSql(
              yield* open,
              (text) => text.startsWith("WITH found") ? text.replace("WHERE ", `WHERE ${gate}`) : text
            )
          )
          const keeper = yield* open
          const waiting =
            root`SELECT 1 FROM pg_stat_activity WHERE wait_event = 'advisory' AND datname = current_database()`
          const late = yield* keeper.withTransaction(Effect.gen(function*() {
            yield* keeper`SELECT 1 FROM pg_advisory_xact_lock(7)`
            const late = yield* Effect.forkScoped(gated.gets("late", third))
            yield* until("it waits at the gate", Effect.map(waiting, ({ length }) => length === 1))
            for (const [n, part] of parts.entries()) yield* locks.take(`other ${n}`, part)
            return late
          }))
          assert.strictEqual(yield* Fiber.join(late), isFree)
          assert.deepStrictEqual(yield* locks.holders, [
            ...parts.map((_, n) => `other ${n}`),
            ...isFree ? ["late"] : []
          ])
        })
    )
  }

  it.live("a statement that arrives twice, or after its caller has given up, takes no extra permit", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(postgres)
      const takes: Array<Sent> = []
      const cut = yield* partsOn(
        intercepting(
          root,
          (text, send) => text.startsWith("WITH found") && takes.push(send) ? Effect.fail(malformedRow) : send
        )
      )
      for (const ownerId of ["of a new key", "of a known key"]) {
        assert.isTrue(yield* Effect.isFailure(cut.attempt(ownerId, third)))
        const take = takes.pop()!
        yield* Effect.andThen(take, take)
        assert.deepStrictEqual(yield* locks.holders, [ownerId])
        yield* locks.release(ownerId, undefined, { part: third, unanswered: true, budget })
        yield* take
        assert.deepStrictEqual(yield* locks.holders, [])
      }
    }))

  it.live("a permit keeps its metadata, whatever characters that has", () =>
    Effect.gen(function*() {
      const { locks } = yield* setUp(postgres)
      const metadata = { "a|b": "\t ||| 9 9 % \\ ' ü" }
      for (const id of ["a\t|", "b 1", "c"]) {
        yield* locks.tryAcquire(id, { part: third, ttl: hours(1), metadata, budget })
      }
      assert.isFalse(yield* locks.gets("d", third))
      const holders = yield* locks.backend.inspect({ key: "k", budget })
      assert.deepStrictEqual(holders.map((holder) => holder.metadata), [metadata, metadata, metadata])
    }))
})
