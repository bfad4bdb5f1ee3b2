/** One of three Cluster nodes or Sentinels stops while a holder and a waiter use it through a URL. */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Duration, Effect, Fiber, Layer, Logger, Redacted } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { failureOf, granted } from "../../support/backends/operations.ts"
import { isInstalled, operations, visitor } from "../../support/backends/redisLocks.ts"
import { immediately } from "../../support/immediately.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { redisServer, slots } from "../../support/servers/RedisServer.ts"
import { sentinel, untilConnected } from "../../support/servers/Sentinel.ts"
import type { ServerProcess } from "../../support/servers/ServerProcess.ts"
import { inTime, until } from "../../support/until.ts"

const host = "127.0.0.1"

const processAt = (scheme: string, servers: ReadonlyArray<{ readonly port: number }>, path = "") =>
  Effect.flatMap(
    Layer.build(FromUrl.layer(Redacted.make(`${scheme}://${servers.map(({ port }) => `${host}:${port}`)}${path}`))),
    (context) => Effect.provideContext(LockBackend, context)
  )

/** A holder and a waiter of the key `k`. Once `event` is over, the holder renews and releases, and the waiter is served. */
const survives = <E, R>(
  [holder, waiter]: ReadonlyArray<LockBackend["Service"]>,
  event: Effect.Effect<unknown, E, R>
) =>
  Effect.gen(function*() {
    const options = { ttl: "5 minutes", operationTimeout: "2 seconds", outageBudget: "5 minutes" } as const
    const locks = operations(holder!, { budget: Duration.seconds(2) })
    const ttl = Duration.minutes(5)
    const { handle } = yield* Effect.eventually(locks.acquire("holder", { ttl }))
    yield* Effect.eventually(operations(waiter!).holder)
    const served = yield* Deferred.make<void>()
    const waiting = yield* Deferred.succeed(served, undefined).pipe(
      Lock.guard("k", options),
      Effect.provideService(LockBackend, waiter!),
      Effect.provide(Logger.layer([])),
      Effect.forkChild(immediately)
    )
    yield* event
    const renewal = Effect.eventually(Effect.delay(locks.renew("holder", handle, { ttl }), 10))
    assert.strictEqual((yield* inTime("the holder reaches a server", renewal))._tag, "Renewed")
    assert.isFalse(yield* Deferred.isDone(served))
    yield* Effect.eventually(locks.release("holder", handle))
    yield* Fiber.join(waiting)
  })

const node = (...args: ReadonlyArray<string>) =>
  Effect.gen(function*() {
    const server = yield* redisServer(
      "--cluster-enabled",
      "yes",
      "--cluster-require-full-coverage",
      "no",
      "--repl-diskless-sync-delay",
      "0",
      "--cluster-announce-ip",
      host,
      ...args
    )
    const { call } = yield* visitor(server.port)
    const says = (text: string, name: string, ...args: ReadonlyArray<string>) =>
      until(text, Effect.map(call(name, ...args), (said) => JSON.stringify(said).includes(text)))
    return { ...server, call, says }
  })

/** Three masters. The first has the key `k`, and a replica. */
const cluster = Effect.gen(function*() {
  const all = yield* Effect.all([node(), node(), node(), node()], { concurrency: "unbounded" })
  const [first, second, third, replica] = all
  for (const [nth, { call }] of all.entries()) yield* call("CLUSTER", "SET-CONFIG-EPOCH", nth + 1)
  yield* first.call("CLUSTER", "ADDSLOTS", ...slots(0, 9999))
  yield* second.call("CLUSTER", "ADDSLOTS", ...slots(10_000, 12_999))
  yield* third.call("CLUSTER", "ADDSLOTS", ...slots(13_000, 16_383))
  assert.isBelow(Number(yield* first.call("CLUSTER", "KEYSLOT", "k")), 10_000)
  for (const one of all) for (const { port } of all) if (port > one.port) yield* one.call("CLUSTER", "MEET", host, port)
  for (const { says } of all) yield* says("cluster_slots_ok:16384", "CLUSTER", "INFO")
  yield* replica.call("CLUSTER", "REPLICATE", String(yield* first.call("CLUSTER", "MYID")))
  for (const { says } of all) yield* says("cluster_state:ok", "CLUSTER", "INFO")
  yield* replica.says("master_link_status:up", "INFO", "replication")
  return { first, second, third, replica }
})

const stops: Readonly<Record<string, (server: ServerProcess) => Effect.Effect<void>>> = {
  "is killed": (server) => server.kill,
  freezes: (server) => server.signal("SIGSTOP")
}

describe.skipIf(!isInstalled("redis-server")).concurrent("the failure of one node", () => {
  for (const [how, stop] of Object.entries(stops)) {
    it.live(`a lock survives if the Cluster node in the URL, which has other keys, ${how}; a new process gets locks too`, () =>
      Effect.gen(function*() {
        const { first, second, third } = yield* cluster
        const open = processAt("redis+cluster", [second])
        const late = operations(yield* processAt("redis+cluster", [second, first, third]))
        yield* Effect.eventually(late.holder)
        yield* survives(yield* Effect.all([open, open]), stop(second))
        // Its check for eviction comes now, and asks every master.
        // The check waits for a frozen master for a share of the budget, so the budget is short. A stall may use it up.
        const attempt = Effect.eventually(late.tryAcquire("late", { budget: Duration.seconds(9) }))
        granted(yield* inTime("the new process gets the lock", attempt))
      }))

    it.live(`a lock survives if the Cluster node in the URL, which has the lock, ${how} and its replica takes over`, () =>
      Effect.gen(function*() {
        const { first, replica } = yield* cluster
        const open = processAt("redis+cluster", [first])
        yield* survives(
          yield* Effect.all([open, open]),
          Effect.all([
            replica.says("lock::{k}", "KEYS", "*"),
            stop(first),
            replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
          ])
        )
      }))

    it.live(`a lock survives if the first Sentinel in the URL ${how} and the master's connections close; a new process gets locks too`, () =>
      Effect.gen(function*() {
        const master = yield* redisServer()
        const { call } = yield* visitor(master.port)
        const one = sentinel(master.port)
        const sentinels = yield* Effect.all([one, one, one], { concurrency: "unbounded" })
        const open = processAt("redis+sentinel", sentinels, "/main?connectTimeout=1000")
        yield* survives(
          yield* Effect.all([open, open]),
          Effect.all([
            stop(sentinels[0]),
            call("CLIENT", "KILL", "TYPE", "normal"),
            call("CLIENT", "KILL", "TYPE", "pubsub")
          ])
        )
        yield* Effect.eventually(operations(yield* open).acquire("late"))
      }))
  }

  it.live("a lock survives if the only Sentinel in the URL is killed after it has named the others", () =>
    Effect.gen(function*() {
      const master = yield* redisServer()
      const { call } = yield* visitor(master.port)
      // A Sentinel drops its connection to one that stalls for half of this time.
      const one = sentinel(master.port, "sentinel down-after-milliseconds main 600000")
      const [named] = yield* Effect.all([one, one, one], { concurrency: "unbounded" })
      yield* untilConnected(named.port, 2, "SENTINELS")
      const open = processAt("redis+sentinel", [named], "/main")
      yield* survives(
        yield* Effect.all([open, open]),
        Effect.all([named.kill, call("CLIENT", "KILL", "TYPE", "normal"), call("CLIENT", "KILL", "TYPE", "pubsub")])
      )
    }))
})

describe.skipIf(!isInstalled("redis-server")).concurrent("errors of a Cluster", () => {
  it.live("the error names the key's node if that is down, and the layer refuses the node if it comes back evicting", () =>
    Effect.gen(function*() {
      const { first, second } = yield* cluster
      const locks = operations(yield* processAt("redis+cluster", [first]), { budget: Duration.seconds(30) })
      assert.closeTo(Number(yield* first.call("CLUSTER", "KEYSLOT", "d")), 11_500, 1400)
      // ioredis gives a node one second to name the slots.
      yield* Effect.eventually(locks.holder)
      yield* second.kill
      yield* locks.acquire("a")
      const { reason } = yield* failureOf(locks.tryAcquire("b", { key: "d" }))
      assert.match(
        `${reason._tag}: ${reason.detail}`,
        new RegExp(`^Unreachable: .*${host}:${second.port}.*ECONNREFUSED`)
      )
      yield* second.start
      yield* second.call("CONFIG", "SET", "maxmemory", "100mb")
      yield* second.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
      const isRefused = Effect.match(locks.tryAcquire("b", { key: "d" }), {
        onSuccess: () => false,
        onFailure: ({ reason }) => reason.detail.includes("allkeys-lru")
      })
      yield* until("it is refused", isRefused)
    }))

  it.live("the error names the address that a node announces if nothing listens there", () =>
    Effect.gen(function*() {
      const announced = yield* closedPort
      const { call, port, says } = yield* node("--cluster-announce-port", String(announced))
      yield* call("CLUSTER", "ADDSLOTS", ...slots(0, 16_383))
      yield* says("cluster_state:ok", "CLUSTER", "INFO")
      const locks = operations(yield* processAt("redis+cluster", [{ port }]), { budget: Duration.seconds(30) })
      // If the node does not name its slots within ioredis' one second, the error is about the node's own address.
      const { outcome, reason } = yield* until(
        "the client learns the slots",
        failureOf(locks.tryAcquire("a")),
        ({ reason }) => reason.detail.includes(`${host}:${announced}`)
      )
      assert.strictEqual(outcome, "none")
      assert.match(`${reason._tag}: ${reason.detail}`, new RegExp(`^Unreachable: .*${host}:${announced}.*ECONNREFUSED`))
    }))
})
