/** Persistent locks through failovers, slot migrations and crashes, and their round trips. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import { visitor } from "../support/backends/redisLocks.ts"
import { on, postgresClient } from "../support/backends/sqlClients.ts"
import { backendAt } from "../support/backends/storeLocks.ts"
import { closedPort } from "../support/servers/closedPort.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../support/servers/PostgresServer.ts"
import { redisBalancer } from "../support/servers/RedisBalancer.ts"
import { redisCluster } from "../support/servers/RedisCluster.ts"
import { redisPair } from "../support/servers/RedisPair.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { relayedUrl } from "../support/servers/relay.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { testHistories } from "./histories.ts"
import { instanceOf, outcomeOf } from "./instance.ts"

const instanceAt = (url: string) => Effect.flatMap(backendAt(url), (backend) => instanceOf(backend))

/** Counts the round trips of each call after a warm-up: the requests that follow a reply. */
const roundTripsAt = Effect.fnUntraced(function*(direct: string) {
  let [count, last] = [0, "reply"]
  const { url } = yield* relayedUrl(direct, {
    onPiece: (_, direction) => {
      if (direction === "request" && last === "reply") count++
      last = direction
    }
  })
  const a = yield* instanceAt(url)
  const counts: Record<string, number> = {}
  for (const key of ["warm-up", "warm-up", "k"]) {
    for (const operation of ["acquire", "extend", "release"] as const) {
      count = 0
      assert.strictEqual(yield* outcomeOf(a[operation](key, "run")), "ok")
      counts[operation] = count
    }
    count = 0
    assert.strictEqual(yield* outcomeOf(a.extend(key, "run")), "Gone")
    counts["loss"] = count
  }
  return counts
})

const assertReportsLoss = Effect.fnUntraced(function*(url: string) {
  const a = yield* instanceOf(yield* backendAt(url), { outageBudget: 0 })
  assert.deepStrictEqual([yield* outcomeOf(a.extend("k", "run")), yield* a.release("k", "run")], ["Gone", false])
})

describe.skipIf(!isInstalled("redis-server"))("Redis", () => {
  it.effect("an uncontended call takes two round trips, and reporting a loss one", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* roundTripsAt((yield* redisServer()).url), {
        acquire: 2,
        extend: 2,
        release: 2,
        loss: 1
      })
    }))

  it.live("a planned failover keeps the lock, and extend reports one that a crash has lost", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const kept = yield* (yield* instanceAt(pair.master().url)).acquire("kept", "run")
      yield* Effect.andThen(pair.switchOver, pair.part)
      const lost = yield* (yield* instanceAt(pair.master().url)).acquire("lost", "run")
      yield* pair.crash
      const a = yield* instanceAt(pair.master().url)
      assert.strictEqual(yield* outcomeOf(a.extend("kept", "run", kept)), "ok")
      assert.strictEqual(yield* outcomeOf(a.extend("lost", "run")), "Gone")
      yield* a.acquire("lost", "run")
      assert.strictEqual(yield* outcomeOf(a.extend("lost", "run", lost)), "Taken")
    }))

  it.live.each(["", "?alsoLock=mutex:*"])(
    "extend and release leave a demoted master that lacks the lock: %j",
    (query) =>
      Effect.gen(function*() {
        const [demoted, promoted] = [yield* redisServer(), yield* redisServer()]
        const { route, url } = yield* redisBalancer(() => demoted.port)
        const [a, b] = [yield* instanceAt(url + query), yield* instanceAt(url + query)]
        yield* Effect.all([a.holder("k"), b.holder("k")])
        const { call } = yield* visitor(demoted.port)
        // With `alsoLock`, a stale key of the other library must not count either.
        yield* call("SET", "mutex:k", "stale")
        yield* call("REPLICAOF", "127.0.0.1", String(yield* closedPort))
        yield* route(() => promoted.port)

        const direct = yield* instanceAt(promoted.url + query)
        const receipt = yield* direct.acquire("k", "run")
        assert.strictEqual(yield* outcomeOf(a.extend("k", "run", receipt)), "ok")
        assert.strictEqual(yield* outcomeOf(direct.acquire("k", "rival")), "WaitOver")
        assert.isTrue(yield* b.release("k", "run", receipt))
        assert.strictEqual(yield* outcomeOf(direct.acquire("k", "rival")), "ok")
      })
  )

  it.live("a master that refuses writes still reports a loss", () =>
    Effect.gen(function*() {
      yield* assertReportsLoss((yield* redisServer("--min-replicas-to-write", "1")).url)
    }))

  it.live("another library's key lasts as long as the lock", () =>
    Effect.gen(function*() {
      const { port, url } = yield* redisServer()
      const [a, { call }] = [yield* instanceAt(`${url}?alsoLock=mutex:*`), yield* visitor(port)]
      yield* a.acquire("k", "run")
      yield* a.extend("k", "run", { ttl: "1 minute" })
      assert.isAbove(Number(yield* call("TTL", "mutex:k")), 3600)
      yield* a.release("k", "run")
      assert.strictEqual(yield* call("EXISTS", "mutex:k"), 0)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("Redis Cluster", () => {
  const cluster = oncePerFile(redisCluster)
  testHistories(Effect.map(cluster, ({ url }) => (namespace) => backendAt(url, namespace)))

  it.live("the lock holds at every step of a slot migration", () =>
    Effect.gen(function*() {
      const { move, url } = yield* cluster
      const [a, b] = [yield* instanceAt(url), yield* instanceAt(url)]
      const withoutRetries = yield* instanceOf(a.backend, { outageBudget: 0 })
      const receipt = yield* a.acquire("moved", "run")
      const { carry, finish, remainingKeys } = yield* move("moved")
      const keys = yield* remainingKeys
      assert.isNotEmpty(keys)
      for (const step of [Effect.void, ...keys.map(carry), finish]) {
        yield* step
        assert.strictEqual(yield* outcomeOf(b.extend("moved", "run", receipt)), "ok")
        // An attempt uses several Redis keys, so Redis rejects it until the migration has ended.
        assert.match((yield* Effect.flip(withoutRetries.acquire("moved", "other"))).message, /slot is moving|is held/)
      }
      assert.strictEqual(yield* outcomeOf(a.acquire("moved", "other")), "WaitOver")
      assert.deepStrictEqual([yield* a.release("moved", "run"), yield* b.hours("moved")], [true, "free"])
    }))

  it.live("a failover keeps a replicated lock, and extend reports an unreplicated one", () =>
    Effect.gen(function*() {
      const { failOver, url } = yield* cluster
      const a = yield* instanceAt(url)
      const receipt = yield* a.acquire("kept", "run")
      yield* yield* failOver("kept")
      assert.strictEqual(yield* outcomeOf(a.extend("kept", "run", receipt)), "ok")
      yield* yield* failOver("lost", a.acquire("lost", "run"))
      assert.strictEqual(yield* outcomeOf(a.extend("lost", "run")), "Gone")
    }))
})

describe.skipIf(!hasPostgres)("PostgreSQL", () => {
  const urlOf = ({ port }: { port: number }) => `postgres://postgres@127.0.0.1:${port}/postgres?migrate=true`

  it.effect("an uncontended call takes two round trips, a release three, and reporting a loss one", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* roundTripsAt(urlOf(yield* postgresServer())), {
        acquire: 2,
        extend: 2,
        release: 3,
        loss: 1
      })
    }))

  it.live("reporting a loss needs no permission to write", () =>
    Effect.gen(function*() {
      const { port } = yield* postgresServer()
      const sql = yield* postgresClient(port)
      yield* Effect.all([
        on(sql)(Sql.migrate()),
        sql`CREATE ROLE reader LOGIN`,
        sql`GRANT SELECT ON effect_lock TO reader`
      ])
      yield* assertReportsLoss(`postgres://reader@127.0.0.1:${port}/postgres`)
    }))

  it.live("extensions and releases survive a crash with synchronous_commit off", () =>
    Effect.gen(function*() {
      const server = yield* postgresServer("synchronous_commit=off", "wal_writer_delay=10s", "bgwriter_delay=10s")
      const restarted = Effect.andThen(Effect.andThen(server.kill, server.start), instanceAt(urlOf(server)))
      yield* (yield* instanceAt(urlOf(server))).acquire("k", "run")
      const second = yield* restarted
      assert.strictEqual(yield* second.hours("k"), 2)
      yield* second.release("k", "run")
      assert.strictEqual(yield* (yield* restarted).hours("k"), "free")
    }))

  it.live("prune keeps a lock that was acquired hours ago, and extend reports a deleted row", () =>
    Effect.gen(function*() {
      const server = yield* postgresServer()
      const [a, sql] = [yield* instanceAt(urlOf(server)), yield* postgresClient(server.port)]
      const receipt = yield* a.acquire("k", "run")
      yield* sql`UPDATE effect_lock SET acquired_at = acquired_at - interval '20 hours'`
      assert.strictEqual(yield* on(sql)(Sql.prune({ olderThan: "10 minutes" })), 0)
      yield* sql`DELETE FROM effect_lock`
      assert.strictEqual(yield* outcomeOf(a.extend("k", "run", receipt)), "Gone")
      assert.isTrue(BigInt((yield* a.acquire("k", "run")).fencingToken) > BigInt(receipt.fencingToken))
    }))
})
