/** Which answers of a replica count. Each history runs on real servers. */
import { NodeRedis } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Latch, Layer, Logger, type Scope } from "effect"
import { Lock, LockBackend, type LockBackendError, type LockOptions, Permits } from "effect-lock"
import * as EffectRedis from "effect-lock/layers/EffectRedis"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { Redis as Driver } from "ioredis"
import * as ClusterScripts from "../../../src/backends/redis/lua/clusterScripts.ts"
import type { RenewRequest } from "../../../src/LockBackend.ts"
import { failureOf } from "../../support/backends/operations.ts"
import { budget, isInstalled, operations, start, visitor } from "../../support/backends/redisLocks.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { redisBalancer } from "../../support/servers/RedisBalancer.ts"
import { redisCluster } from "../../support/servers/RedisCluster.ts"
import { redisPair } from "../../support/servers/RedisPair.ts"
import { relay } from "../../support/servers/relay.ts"
import { inTime, until } from "../../support/until.ts"
import { watchLoss, withWatchedLock } from "../../support/watchedLock.ts"
import { patient } from "../redlock/masters.ts"

type Service = LockBackend["Service"]
type Connect = (port: number, connections?: number) => Effect.Effect<Service, unknown, Scope.Scope>

const host = "127.0.0.1"

const byUrl: Connect = (port, connections) => Redis.make({ url: `redis://${host}:${port}`, connections })

const clients: Readonly<Record<string, Connect>> = {
  "the layer's own client": byUrl,
  "the user's client": (port) =>
    Effect.acquireRelease(
      Effect.sync(() => new Driver({ host, port }).on("error", () => {})),
      (client) => Effect.sync(() => client.disconnect())
    ).pipe(Effect.flatMap((client) => Redis.make({ client }))),
  "Effect's Redis service": (port) =>
    Layer.build(NodeRedis.layer({ url: `redis://${host}:${port}` })).pipe(
      Effect.flatMap((context) => Effect.provideContext(EffectRedis.make(), context))
    )
}

/** An address that leads to one server at a time. */
const address = Effect.fnUntraced(function*(first: number) {
  const balancer = yield* redisBalancer(() => first)
  const door = yield* relay(balancer.port)
  return {
    ...door,
    /** Resets the connections, and leads new ones to `port`. */
    leadTo: (port: number): Effect.Effect<void> => Effect.map(balancer.route(() => port), door.reset)
  }
})

/** A replica that has no data yet, and gets none during a test. */
const withEmptyReplica = Effect.gen(function*() {
  const { server: master } = yield* start("--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "3600")
  return { master, replica: yield* start("--replicaof", host, String(master.port)) }
})

/** Without a regular renewal during a test, only an early one can tell a holder of a loss. */
const longLease: LockOptions = { ttl: "6 hours" }

/** Regular renewals come often, and the lease does not expire during a test. */
const oftenRenewed: LockOptions = { ttl: "6 hours", renewEvery: "5 seconds" }

/** Runs `before`, then holds a whole lock and a permit, and records the outcomes of their renewals. */
const holdBoth = Effect.fnUntraced(function*(
  inner: Service,
  options: LockOptions,
  before: Effect.Effect<unknown, unknown, LockBackend | Scope.Scope> = Effect.void
) {
  const outcomes = new Set<string>()
  const record = ({ early, key }: RenewRequest, outcome: string): Effect.Effect<void> =>
    Effect.sync(() => void outcomes.add(`${key} ${early === true ? "early" : "regular"} ${outcome}`))
  const backend = yield* LockBackend.make({
    ...inner,
    renew: (request) =>
      inner.renew(request).pipe(
        Effect.tap(({ _tag }) => record(request, _tag)),
        Effect.tapError(({ reason }) => record(request, /READONLY/.test(reason.detail) ? "READONLY" : "failed"))
      )
  })
  const services = Layer.merge(Layer.succeed(LockBackend, backend), Logger.layer([]))
  yield* Effect.provide(before, services)
  const takeBoth = Effect.all([Lock.withLock("lock", options), Permits.make("permit", 2, options).takeScoped(1)])
  const leases = yield* Effect.provide(takeBoth, services)
  yield* Effect.forEach(leases, watchLoss)
  // Effect's service reconnects only when a request needs the connection.
  const reconnect = Effect.ignore(inner.inspect({ key: "other", budget }))
  return {
    outcomes,
    held: Effect.forEach(leases, ({ check }) => Effect.isSuccess(check)),
    /** Waits until a renewal of each lease has had this outcome. */
    untilBoth: (outcome: string): Effect.Effect<void> =>
      Effect.suspend(() => {
        const haveBoth = Effect.sync(() => ["lock", "permit"].every((key) => outcomes.has(`${key} ${outcome}`)))
        return until(`both have the outcome ${outcome}`, Effect.andThen(reconnect, haveBoth))
      })
  }
})

describe.skipIf(!isInstalled("redis-server"))("renewals and replicas", () => {
  for (const [client, connect] of Object.entries(clients)) {
    it.live(`with ${client}, leases survive a connection to an empty replica`, () =>
      Effect.gen(function*() {
        const { master, replica } = yield* withEmptyReplica
        const { leadTo, port } = yield* address(master.port)
        const { held, outcomes, untilBoth } = yield* holdBoth(yield* connect(port), longLease)
        yield* leadTo(replica.server.port)
        yield* untilBoth("early READONLY")
        outcomes.clear()
        // The retries don't believe the replica either.
        yield* untilBoth("early READONLY")
        outcomes.clear()
        yield* leadTo(master.port)
        yield* untilBoth("early Renewed")
        assert.deepStrictEqual(yield* held, [true, true])
      }))

    it.live(`with ${client}, an empty replica is believed once it is promoted`, () =>
      Effect.gen(function*() {
        const { master, replica } = yield* withEmptyReplica
        const { leadTo, port } = yield* address(master.port)
        const { held, untilBoth } = yield* holdBoth(yield* connect(port), longLease)
        yield* master.kill
        yield* leadTo(replica.server.port)
        yield* untilBoth("early READONLY")
        yield* replica.visitor.call("REPLICAOF", "NO", "ONE")
        yield* untilBoth("early Lost")
        assert.deepStrictEqual(yield* held, [false, false])
      }))

    it.live(`with ${client}, a regular renewal believes the demoted master`, () =>
      Effect.gen(function*() {
        const pair = yield* redisPair()
        const old = pair.master().port
        const { leadTo, port } = yield* address(old)
        yield* pair.part
        const { held, untilBoth } = yield* holdBoth(yield* connect(port), oftenRenewed)
        const { call, keys } = yield* visitor(old)
        yield* call("REPLICAOF", host, pair.replica().port)
        yield* until("it has the new master's data", Effect.map(keys, (all) => all.length === 0))
        yield* leadTo(old)
        yield* untilBoth("regular Lost")
        assert.deepStrictEqual(yield* held, [false, false])
      }))
  }

  it.live("an early renewal believes a demoted master that shows later holders", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const [old, promoted] = [pair.master().port, pair.replica().port]
      const { leadTo, port } = yield* address(old)
      yield* pair.part
      const { held, untilBoth } = yield* holdBoth(yield* byUrl(port), longLease)
      yield* (yield* visitor(promoted)).call("REPLICAOF", "NO", "ONE")
      yield* holdBoth(yield* byUrl(promoted), longLease)
      const { call } = yield* visitor(old)
      yield* call("REPLICAOF", host, promoted)
      yield* until(
        "it has the new master's data",
        Effect.map(call("ROLE"), (role) => String(role).includes("connected"))
      )
      yield* leadTo(old)
      yield* untilBoth("early Lost")
      assert.deepStrictEqual(yield* held, [false, false])
    }))

  it.live("leases survive a connection to a replica that still shows earlier holders", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const { leadTo, port } = yield* address(pair.master().port)
      const backend = yield* byUrl(port)
      const { call } = yield* visitor(pair.replica().port)
      yield* Effect.scoped(Effect.gen(function*() {
        yield* holdBoth(backend, longLease)
        const copies = call("EXISTS", "lock::{lock}", "lock::{permit}")
        yield* until("the replica has both", Effect.map(copies, (count) => count === 2))
        yield* call("REPLICAOF", host, yield* closedPort)
      }))
      const { held, untilBoth } = yield* holdBoth(backend, longLease)
      yield* leadTo(pair.replica().port)
      yield* untilBoth("early READONLY")
      yield* leadTo(pair.master().port)
      yield* untilBoth("early Renewed")
      assert.deepStrictEqual(yield* held, [true, true])
    }))

  for (
    const [state, setting, value] of [
      ["accepts writes", "min-replicas-to-write", "0"],
      ["refuses writes because it has no replica", "min-replicas-to-write", "1"],
      ["has no memory left", "maxmemory", "1"]
    ] as const
  ) {
    it.live(`an early renewal believes a new master that lacks the lock and ${state}`, () =>
      Effect.gen(function*() {
        const pair = yield* redisPair()
        const { leadTo, port } = yield* address(pair.master().port)
        yield* pair.part
        const { held, untilBoth } = yield* holdBoth(yield* byUrl(port), longLease)
        yield* pair.crash
        yield* (yield* visitor(pair.master().port)).call("CONFIG", "SET", setting, value)
        yield* leadTo(pair.master().port)
        yield* untilBoth("early Lost")
        assert.deepStrictEqual(yield* held, [false, false])
      }))
  }

  it.live("leases survive a planned switch, although the address lags behind", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const { leadTo, port } = yield* address(pair.master().port)
      const { held, outcomes, untilBoth } = yield* holdBoth(yield* byUrl(port), longLease)
      yield* pair.switchOver
      yield* leadTo(pair.replica().port)
      yield* untilBoth("early READONLY")
      outcomes.clear()
      yield* leadTo(pair.master().port)
      yield* untilBoth("early Renewed")
      assert.deepStrictEqual(yield* held, [true, true])
    }))

  it.live("a loss is noticed although the first connection to the new master is dead", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const { leadTo, port } = yield* address(pair.master().port)
      yield* pair.part
      const { held, untilBoth } = yield* holdBoth(yield* byUrl(port), longLease)
      yield* pair.crash
      let dead: unknown
      const way = yield* relay(pair.master().port, {
        onPiece: (piece, _, client) => {
          if (piece.includes("evalsha")) dead ??= client
          return client === dead ? "lost" : undefined
        }
      })
      yield* leadTo(way.port)
      yield* untilBoth("early Lost")
      assert.isDefined(dead)
      assert.deepStrictEqual(yield* held, [false, false])
    }))

  it.live("a loss is noticed on schedule while early renewals are at their limit", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const { leadTo, port } = yield* address(pair.master().port)
      const real = yield* byUrl(port, 2)
      yield* pair.part
      // Two connections allow one early renewal at a time, and that of the first lease hangs.
      const [hasBegun, mayEnd] = [Latch.makeUnsafe(), Latch.makeUnsafe()]
      const hang = Effect.andThen(hasBegun.open, mayEnd.await)
      const renew: Service["renew"] = (request) =>
        Effect.andThen(request.key === "first" ? hang : Effect.void, real.renew(request))
      const first = withWatchedLock("first", { ...longLease, awaitRelease: false, operationTimeout: "10 minutes" })
      const { held, outcomes, untilBoth } = yield* holdBoth({ ...real, renew }, oftenRenewed, first)
      yield* Effect.addFinalizer(() => mayEnd.open)
      yield* pair.crash
      yield* leadTo(pair.master().port)
      yield* inTime("an early renewal hangs", hasBegun.await)
      yield* untilBoth("regular Lost")
      assert.isEmpty([...outcomes].filter((outcome) => outcome.includes("early")))
      assert.deepStrictEqual(yield* held, [false, false])
    }))

  it.live("on a Cluster, an early renewal fails on a replica, but not while a slot moves", () =>
    Effect.gen(function*() {
      const { masterOf, move, nodes, url } = yield* redisCluster
      const locks = operations(yield* Redis.make({ url }))
      const replica = yield* visitor(nodes[nodes.indexOf(yield* masterOf("k")) + 3]!.port)
      // Without this command, the replica redirects the script to its master.
      yield* replica.call("READONLY")
      for (const { source } of [ClusterScripts.renew, ClusterScripts.renewPart]) {
        const reply = Effect.promise(() =>
          replica.driver.eval(source, 1, "lock::{k}", "a", 1, 1, "early").catch(String)
        )
        yield* until("the replica refuses", Effect.map(reply, (text) => /READONLY/.test(String(text))))
      }
      const part = { permits: 1, limit: 2 }
      const { handle } = yield* locks.acquire("a", { part })
      const moving = yield* move("k")
      for (const name of yield* moving.remainingKeys) {
        yield* moving.carry(name)
        assert.strictEqual((yield* locks.renew("a", handle, { part, early: true }))._tag, "Renewed", name)
      }
    }))
})

describe.skipIf(!isInstalled("redis-server"))("other operations on a server that refuses writes", () => {
  const backends: Readonly<Record<string, Connect>> = {
    Redis: byUrl,
    Redlock: (port) => Redlock.make({ nodes: [`redis://${host}:${port}`], ...patient })
  }
  for (const [name, connect] of Object.entries(backends)) {
    it.live(`${name} takes neither "held" nor "not held" from a replica`, () =>
      Effect.gen(function*() {
        const { server, visitor } = yield* start()
        const locks = operations(yield* connect(server.port))
        yield* locks.acquire("former holder")
        // The replica keeps its old data, because it never reaches its master.
        yield* visitor.call("REPLICAOF", host, yield* closedPort)
        const parts = locks.backend.capabilities.parts === true ? [undefined, { permits: 1, limit: 2 }] : [undefined]
        const calls: ReadonlyArray<Effect.Effect<unknown, LockBackendError>> = [
          ...parts.flatMap((part) => [
            locks.tryAcquire("a", { part }),
            locks.release("a", "1", { part }),
            locks.release("a", "1", { part, key: "missing" })
          ]),
          locks.breakLock("a", true)
        ]
        for (const call of calls) {
          // Each refusal ends the connection, so the next call may fail for that reason at first.
          const isRefused = Effect.map(failureOf(call), ({ reason }) => reason.detail.includes("READONLY"))
          yield* until("the replica refuses", isRefused)
        }
      }))

    it.live(`${name} takes both from a master, and writes nothing for them`, () =>
      Effect.gen(function*() {
        const { server, visitor } = yield* start()
        const locks = operations(yield* connect(server.port))
        yield* locks.acquire("holder")
        const writes = Effect.map(
          visitor.call("INFO", "persistence"),
          (info) => /rdb_changes\S+/.exec(String(info))![0]
        )
        const before = yield* writes
        for (const replicas of [0, 1]) {
          yield* visitor.call("CONFIG", "SET", "min-replicas-to-write", replicas)
          assert.strictEqual((yield* locks.tryAcquire("a"))._tag, "Held")
          assert.strictEqual(yield* locks.breakLock("a", true), "NotHeld")
        }
        assert.strictEqual(yield* writes, before)
      }))
  }
})
