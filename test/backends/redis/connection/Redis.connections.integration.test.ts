/** The option `connections` of the layers on Redis. */
import { NodeRedis } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Latch, Layer } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as EffectRedis from "effect-lock/layers/EffectRedis"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { Redis as Client } from "ioredis"
import { hashSlotOf } from "../../../../src/backends/redis/connection/hashSlot.ts"
import { isInstalled } from "../../../support/backends/redisLocks.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { redisCluster } from "../../../support/servers/RedisCluster.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { until } from "../../../support/until.ts"

type LayerOf = (hosts: ReadonlyArray<string>, connections: number) => Layer.Layer<LockBackend, Error>

const layers: Readonly<Record<string, LayerOf>> = {
  "Redis.layer": ([host], connections) => Redis.layer({ url: `redis://${host}`, connections }),
  "the URL of Redis.layer": ([host], connections) => Redis.layer({ url: `redis://${host}?connections=${connections}` }),
  "Redis.layer, which overrides its URL": ([host], connections) =>
    Redis.layer({ url: `redis://${host}?connections=99`, connections }),
  "EffectRedis.layer": ([host], connections) =>
    Layer.provide(EffectRedis.layer({ connections }), NodeRedis.layer({ url: `redis://${host}` })),
  "Redlock.layer": (hosts, connections) =>
    Redlock.layer({ nodes: hosts.map((host) => `redis://${host}`), restartGuard: false, connections }),
  "a redis: URL": ([host], connections) => FromUrl.layer(`redis://${host}?connections=${connections}`),
  "a redlock: URL": (hosts, connections) =>
    FromUrl.layer(`redlock://${hosts.join(",")}?restartGuard=false&connections=${connections}`)
}

describe.skipIf(!isInstalled("redis-server"))("the option connections", () => {
  const started = oncePerFile(Effect.replicateEffect(Effect.map(redisServer(), ({ port }) => `127.0.0.1:${port}`), 3))
  const limit = Effect.map(LockBackend, ({ connections }) => connections)

  for (const [name, layerOf] of Object.entries(layers)) {
    it.live(`in ${name}, it sets the limit, and every caller of a larger burst is served`, () =>
      Effect.gen(function*() {
        const keys = Array.from({ length: 40 }, (_, index) => `${name}/${index % 20}`)
        const burst = Effect.forEach(keys, (key) => Lock.guard(Effect.succeed(key), key), { concurrency: "unbounded" })
        assert.deepStrictEqual(yield* Effect.provide(Effect.zip(limit, burst), layerOf(yield* started, 2)), [2, keys])
      }))

    it.live(`in ${name}, it must be a whole number from 1`, () =>
      Effect.gen(function*() {
        for (const wrong of [0, 1.5]) {
          const { message } = yield* Effect.flip(Layer.build(layerOf(yield* started, wrong)))
          assert.match(message, /connections.*(whole number|1 to 9999)/)
        }
      }))
  }

  const guards: Readonly<Record<string, (work: Effect.Effect<void>) => Effect.Effect<void, Error, LockBackend>>> = {
    readers: (work) => Lock.guardRead(work, "readers"),
    permits: (work) => Permits.make("permits", 100).withPermit(work)
  }

  for (const [name, guard] of Object.entries(guards)) {
    it.live(`each request for the ${name} of one lock counts towards the limit`, () =>
      Effect.gen(function*() {
        const [callers, connections] = [100, 2]
        const [host] = yield* started
        const client = new Client(`redis://${host}`)
        yield* Effect.addFinalizer(() => Effect.sync(() => client.disconnect()))
        yield* Effect.promise(() => client.ping())
        let maxInFlight = 0
        const send = client.sendCommand.bind(client)
        client.sendCommand = (...args) => {
          maxInFlight = Math.max(maxInFlight, client.commandQueue.length + 1)
          return send(...args)
        }
        const allHold = yield* Latch.make()
        let holders = 0
        const work = Effect.suspend(() => ++holders === callers ? Effect.asVoid(allHold.open) : allHold.await)

        const burst = Effect.replicateEffect(guard(work), callers, { concurrency: "unbounded" })
        yield* Effect.provide(burst, Redis.layer({ client, connections }))

        assert.isAbove(maxInFlight, 0)
        // Renewals don't wait for releases, nor releases for attempts, so each kind can reach the limit.
        assert.isAtMost(maxInFlight, 3 * connections)
      }))
  }

  describe("on a Cluster", () => {
    const startedCluster = oncePerFile(redisCluster)

    it.live("a master that hangs does not hold back the requests to another", () =>
      Effect.gen(function*() {
        const { masterOf, url } = yield* startedCluster
        const hung = yield* masterOf("a")
        assert.notStrictEqual(yield* masterOf("b"), hung)
        const options = { ttl: "5 minutes", operationTimeout: "1 minute", outageBudget: 0 } as const
        const lock = (key: string) => Lock.guard(Effect.succeed(key), key, options)
        const attemptHasArrived = until(
          "the attempt has arrived",
          hung.call("INFO", "clients"),
          (info) => /blocked_clients:[1-9]/.test(String(info))
        )

        yield* Effect.gen(function*() {
          yield* Effect.forEach(["a", "b"], lock)
          yield* hung.call("CLIENT", "PAUSE", 600_000, "WRITE")
          const onHungMaster = yield* Effect.forkChild(lock("a"))
          yield* attemptHasArrived
          assert.strictEqual(yield* lock("b"), "b")
          yield* hung.call("CLIENT", "UNPAUSE")
          assert.strictEqual(yield* Fiber.join(onHungMaster), "a")
        }).pipe(Effect.provide(Redis.layer({ url, connections: 1 })))
      }))

    it.live("a key's hash slot is the one that the server computes", () =>
      Effect.gen(function*() {
        const { call } = (yield* startedCluster).nodes[0]!
        for (const name of ["lock::{a}", "{app}:lock::{a}", "lock::{größe\n🔒}", "}{a{b}}", "{}{a}", "{a", "plain"]) {
          assert.strictEqual(hashSlotOf(name), yield* call("CLUSTER", "KEYSLOT", name), name)
        }
      }))
  })

  it.live("there is no limit by default", () =>
    Effect.gen(function*() {
      const nodes = (yield* started).map((host) => `redis://${host}`)
      for (const layer of [Redis.layer({ url: nodes[0]! }), Redlock.layer({ nodes })]) {
        assert.isUndefined(yield* Effect.provide(limit, layer))
      }
    }))
})
