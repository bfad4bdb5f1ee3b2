/** The rows that PostgreSQL reads for an operation, after its statements were prepared for a small table. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Fence } from "effect-lock"
import * as SqlFence from "effect-lock/fences/Sql"
import * as Sql from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { on, postgresClient } from "../../../support/backends/sqlClients.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../../../support/servers/PostgresServer.ts"
import { of, partsOn, type Sent, setUp } from "../parts/parts.ts"

const server = oncePerFile(postgresServer("autovacuum=off"))

/** An empty table, and a client with one connection, so that all statements share their plans and counters. */
const scene = Effect.gen(function*() {
  const open = postgresClient((yield* server).port, { maxConnections: 1, idleTimeout: "1 hour" })
  yield* (yield* open)`DROP TABLE IF EXISTS effect_lock`
  return yield* setUp({ database: Effect.succeed(open) })
})

const grow = (sql: SqlClient, namespace = "") =>
  sql`INSERT INTO effect_lock SELECT ${namespace}, 'row ' || n, 1, NULL, now(), now() FROM generate_series(1, 3000) n`

/** PostgreSQL caches a statement's plan after five executions, and every 16th attempt reports the table's size. */
const cachePlans = (operation: Sent) => Effect.replicateEffect(operation, 24)

const assertReadsFewerThan = Effect.fnUntraced(function*(limit: number, sql: SqlClient, operation: Sent) {
  const counter = Effect.map(
    sql<{ n: number }>`SELECT sum(seq_tup_read + idx_tup_fetch)::integer AS n FROM pg_stat_user_tables`,
    ([row]) => row!.n
  )
  const rowsRead = Effect.andThen(sql`SELECT pg_stat_force_next_flush()`, counter)
  const before = yield* rowsRead
  yield* operation
  const rows = (yield* rowsRead) - before
  assert.isAbove(rows, 0, "the counters work")
  assert.isBelow(rows, limit)
})

/** Each returns an operation that can be repeated, and that must notice the growth by itself. */
const operations: Record<string, (made: Effect.Success<typeof scene>) => Effect.Effect<Sent, unknown>> = {
  "a lock": ({ locks }) => Effect.succeed(Effect.flatMap(locks.take("a"), locks.releaseGrant)),
  "a permit": ({ locks }) => Effect.succeed(Effect.flatMap(locks.take("a", of(1, 2)), locks.releaseGrant)),
  "a refusal": ({ locks }) => Effect.as(locks.take("a"), locks.waits("b")),
  "an inspection": ({ locks }) => Effect.as(locks.take("a"), locks.holders),
  "a renewal": ({ locks }) => Effect.map(locks.take("a"), locks.tryRenew),
  "a permit's renewal": ({ locks }) => Effect.map(locks.take("a", of(1, 2)), locks.tryRenew),
  "fenced": ({ locks, root }) =>
    Effect.map(locks.take("a"), (grant) => on(root)(Sql.fenced({ key: "k", ...grant })(Effect.void)))
}

describe.skipIf(!hasPostgres)("a PostgreSQL table that grows", { concurrent: false }, () => {
  for (const [name, prepare] of Object.entries(operations)) {
    it.live(`${name} reads few rows, also after the table has shrunk and grown again`, () =>
      Effect.gen(function*() {
        const made = yield* scene
        const [{ root }, operation] = [made, yield* prepare(made)]
        yield* operation
        for (let round = 0; round < 2; round++) {
          yield* root`DELETE FROM effect_lock WHERE name <> 'k'`
          yield* root`VACUUM FULL ANALYZE effect_lock`
          yield* Effect.all([cachePlans(operation), grow(root), cachePlans(operation)])
          yield* assertReadsFewerThan(10, root, operation)
        }
      }))
  }

  for (const statistics of ["missing", "of an empty table", "of another namespace", "current"]) {
    it.live(`a batch of renewals reads only its own rows if the statistics are ${statistics}`, () =>
      Effect.gen(function*() {
        const { locks, root } = yield* scene
        if (statistics === "of another namespace") yield* grow(root, "other")
        if (statistics.startsWith("of")) yield* root`ANALYZE effect_lock`
        yield* grow(root)
        if (statistics === "current") yield* root`ANALYZE effect_lock`
        const renewals = yield* Effect.forEach(
          ["x", "y", "z"],
          (key) =>
            Effect.map(locks.acquire("a", { key, ttl: "1 hour" }), ({ handle }) => locks.renew("a", handle, { key }))
        )
        yield* cachePlans(assertReadsFewerThan(20, root, Effect.all(renewals, { concurrency: "unbounded" })))
      }))
  }

  it.live("statements are not prepared again while a large and a small table keep their sizes", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* scene
      yield* Effect.all([grow(root), on(root)(Sql.migrate({ table: "small" }))])
      const small = yield* partsOn(root, { table: "small" })
      const prepared = Effect.andThen(
        cachePlans(Effect.forEach([locks, small], (each) => Effect.flatMap(each.take("a"), each.releaseGrant))),
        root`SELECT name FROM pg_prepared_statements ORDER BY name`
      )
      yield* prepared
      assert.deepStrictEqual(yield* prepared, yield* prepared)
    }))

  it.live("a claim of a SQL fence reads few rows", () =>
    Effect.gen(function*() {
      const { root } = yield* scene
      yield* on(root)(SqlFence.migrate())
      const register = yield* on(root)(Effect.provide(Fence.Register, SqlFence.layer()))
      let value = 0n
      const claim = Effect.suspend(() => register.claim("r", { value: ++value, ownerId: "a", backend: "redis" }))
      yield* Effect.all([claim, root`ANALYZE effect_lock_fence`, cachePlans(claim)])
      yield* root`INSERT INTO effect_lock_fence SELECT n, '1', 'a', 'redis' FROM generate_series(1, 3000) n`
      yield* assertReadsFewerThan(10, root, claim)
    }))
})

describe.skipIf(!hasPostgres)("a database that revokes pg_relation_size from PUBLIC", { concurrent: false }, () => {
  /** Revokes one form of the function until the scope closes, and switches the client to an ordinary role. */
  const revoke = (sql: SqlClient, parameters: string) => {
    const permission = `EXECUTE ON FUNCTION pg_relation_size(${parameters})`
    const run = (...statements: ReadonlyArray<string>) => Effect.forEach(statements, (text) => sql.unsafe(text))
    return Effect.acquireRelease(
      run(`REVOKE ${permission} FROM PUBLIC`, "CREATE ROLE app", "GRANT ALL ON effect_lock TO app", "SET ROLE app"),
      () => Effect.orDie(run("RESET ROLE", "DROP OWNED BY app", "DROP ROLE app", `GRANT ${permission} TO PUBLIC`))
    )
  }

  for (const [name, prepare] of Object.entries(operations)) {
    it.live.each(["regclass", "regclass, text"])(
      `${name} works without the form (%s)`,
      (parameters) =>
        Effect.gen(function*() {
          const made = yield* scene
          yield* revoke(made.root, parameters)
          const outcomes = yield* Effect.replicateEffect(Effect.isSuccess(yield* prepare(made)), 40)
          assert.notInclude(outcomes, false)
        })
    )

    // The denied statement aborts a guarded transaction, so it can't be sent again.
    const failures = name === "fenced" ? 1 : 0
    it.live(`${name} fails ${failures} of 40 times if the function is revoked while the client runs`, () =>
      Effect.gen(function*() {
        const made = yield* scene
        const operation = yield* prepare(made)
        yield* cachePlans(operation)
        yield* revoke(made.root, "regclass")
        const outcomes = yield* Effect.replicateEffect(Effect.isFailure(operation), 40)
        assert.lengthOf(outcomes.filter(Boolean), failures)
      }))
  }
})
