/** A holder's guarded writes leak no memory, also if it looks its lease up for each write. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Option, type Scope } from "effect"
import { Fence, type Lease, Lock, LockBackend } from "effect-lock"
import * as HttpFence from "effect-lock/fences/Http"
import * as RedisFence from "effect-lock/fences/Redis"
import * as SqlFence from "effect-lock/fences/Sql"
import * as Sql from "effect-lock/layers/Sql"
import { HttpClient, HttpClientResponse } from "effect/http"
import { SqlClient } from "effect/sql/SqlClient"
import { randomBytes } from "node:crypto"
import { OwnerIds } from "../../../src/internal/lock/support/ownerId.ts"
import { isInstalled, start } from "../../support/backends/redisLocks.ts"
import { locksOn, mysqlClient, on, type Open, postgresClient, sqliteClient } from "../../support/backends/sqlClients.ts"
import { conditionalStore } from "../../support/conditionalStore.ts"
import { mariadbServer } from "../../support/servers/MariadbServer.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { sized } from "../../support/size.ts"
import { heap } from "./measure.ts"

type Write = (lease: Lease) => Effect.Effect<unknown, unknown, SqlClient>

const writes = sized({ whole: 20_000, sample: 1000 })

/** `make` prepares one guarded write. The lock is in the database that `open` leads to. */
const keepsNothing = (make: Effect.Effect<Write, unknown, SqlClient | Scope.Scope>, open = sqliteClient(":memory:")) =>
  Effect.gen(function*() {
    const client = yield* open
    yield* on(client)(Effect.andThen(Sql.migrate(), SqlFence.migrate()))
    const write = yield* on(client)(make)
    const one = Effect.flatMap(Lock.current("k"), (lease) => write(Option.getOrThrow(lease)))
    const round = Effect.andThen(Effect.replicateEffect(one, writes, { discard: true }), heap)
    const grown: Array<number> = []
    yield* Effect.gen(function*() {
      // The first rounds also compile code. A leak would show in every round.
      for (let before = yield* round; grown.length < 5 && !grown.some((bytes) => bytes < 50);) {
        const after = yield* round
        grown.push((after - before) / writes)
        before = after
      }
    }).pipe(
      Lock.guard("k", { ttl: "1 hour" }),
      Effect.provideService(LockBackend, yield* locksOn(client)),
      on(client)
    )
    assert.isBelow(Math.min(...grown), 50, `bytes of heap for each write: ${grown}`)
  })

const inRegister = (register: Layer.Layer<Fence.Register, never, SqlClient>) =>
  Effect.map(Layer.build(register), (context): Write => (lease) =>
    Effect.provideContext(
      Effect.flatMap(Fence.claim(lease), ({ check, guard }) => Effect.andThen(guard(Effect.yieldNow), check)),
      context
    ))

const fenced = Effect.succeed<Write>((lease) => Sql.fenced(lease)(Effect.yieldNow))

describe("the memory of guarded writes", () => {
  const databases: ReadonlyArray<readonly [name: string, isThere: boolean, open: Open]> = [
    ["SQLite", true, sqliteClient(":memory:")],
    ["PostgreSQL", hasPostgres, Effect.flatMap(postgresServer(), ({ port }) => postgresClient(port))],
    ["MariaDB", isInstalled("mariadbd"), Effect.flatMap(mariadbServer(), ({ port }) => mysqlClient(port))]
  ]
  for (const [name, isThere, open] of sized({ whole: databases, sample: databases.slice(0, 1) })) {
    it.live.skipIf(!isThere)(`a write under Sql.fenced leaks no memory on ${name}`, () => keepsNothing(fenced, open))

    it.live.skipIf(!isThere)(
      `a transaction with Sql.assertHeld leaks no memory on ${name}`,
      () => keepsNothing(Effect.map(SqlClient, (sql) => (lease) => sql.withTransaction(Sql.assertHeld(lease))), open)
    )

    it.live.skipIf(!isThere)(
      `a write behind a fence in ${name} leaks no memory`,
      () => keepsNothing(inRegister(SqlFence.layer()), open)
    )
  }

  it.live("a write under lease.guard leaks no memory", () =>
    keepsNothing(Effect.succeed((lease) => lease.guard(Effect.yieldNow))))

  it.live("a write behind a fence in memory leaks no memory", () => keepsNothing(inRegister(Fence.layerMemory)))

  it.live("a write behind a conditional fence leaks no memory", () =>
    keepsNothing(Effect.sync(() => {
      const { claim } = Fence.conditional(conditionalStore().store)
      return (lease) => Effect.flatMap(claim(lease), ({ update }) => update((n) => Effect.succeed(n + 1)))
    })))

  const endings = { fails: Effect.fail("lost"), "is interrupted": Effect.never }
  for (const [title, ending] of Object.entries(endings)) {
    it.live(`a write behind a conditional fence leaks no memory if it ${title}`, () =>
      keepsNothing(Effect.succeed(Effect.fnUntraced(function*(lease) {
        let isDown = false
        const { claim } = Fence.conditional({
          initial: 0,
          read: () => Effect.suspend(() => isDown ? ending : Effect.undefined),
          write: () => Effect.andThen(Effect.sync(() => isDown = true), ending)
        })
        // A leaked id of the usual length would be too small to stand out from the heap's noise.
        const claiming = Effect.provideService(claim(lease), OwnerIds, () => randomBytes(500).toString("hex"))
        yield* Effect.flatMap(Effect.forkChild(claiming, { startImmediately: true }), Fiber.interrupt)
      }))))
  }

  it.live("a request through an HTTP fence leaks no memory", () => {
    const http = HttpClient.make((request) => Effect.succeed(HttpClientResponse.fromWeb(request, new Response())))
    return keepsNothing(
      Effect.succeed((lease) =>
        Effect.flatMap(HttpFence.client(lease), (client) => client.get("http://127.0.0.1/")).pipe(
          Effect.provideService(HttpClient.HttpClient, http)
        )
      )
    )
  })

  it.live.skipIf(!isInstalled("redis-server"))(
    "a script behind a fence in Redis leaks no memory",
    () =>
      keepsNothing(
        Effect.map(
          start(),
          ({ visitor }) => (lease) =>
            Effect.flatMap(RedisFence.claim(visitor.driver, lease), ({ run }) => run("return 1", [], []))
        )
      )
  )
})
