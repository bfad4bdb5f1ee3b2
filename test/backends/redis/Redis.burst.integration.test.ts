/** A process sends more at once than it, or the way to its server, can handle in time. */
import { NodeRedis } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Layer, Logger } from "effect"
import { Lock } from "effect-lock"
import * as EffectRedis from "effect-lock/layers/EffectRedis"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { execFileSync } from "node:child_process"
import { isInstalled, operations, visitor } from "../../support/backends/redisLocks.ts"
import { immediately } from "../../support/immediately.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { type Faults, relay } from "../../support/servers/relay.ts"
import { until } from "../../support/until.ts"

const layers = [
  { name: "Redis", servers: 1, layer: ([url]: Array<string>) => Redis.layer({ url: url! }) },
  {
    name: "EffectRedis",
    servers: 1,
    layer: ([url]: Array<string>) => Layer.provide(EffectRedis.layer(), NodeRedis.layer({ url: url! }))
  },
  { name: "Redlock", servers: 3, layer: (urls: Array<string>) => Redlock.layer({ nodes: urls, restartGuard: false }) }
]

const options = { ttl: "10 seconds", operationTimeout: "1 second", outageBudget: "5 minutes" } as const

const nextTurn = Effect.callback<void>((resume) => void setImmediate(() => resume(Effect.void)))

describe.skipIf(!isInstalled("redis-server"))("a burst on Redis", () => {
  for (const { layer, name, servers } of layers) {
    const linesUntil = (text: string, faults: Partial<Faults>) =>
      Effect.gen(function*() {
        const ways = yield* Effect.replicateEffect(Effect.flatMap(redisServer(), ({ port }) => relay(port)), servers)
        const urls = ways.map(({ port }) => `redis://127.0.0.1:${port}`)
        const lines: Array<string> = []
        const logger = Logger.layer([Logger.make(({ message }) => void lines.push(String(message)))])
        yield* Effect.gen(function*() {
          yield* Lock.guard(Effect.void, "first", options)
          lines.length = 0
          for (const way of ways) way.set(faults)
          // Redlock has not waited for its last node. Within two loop turns, an answer past the relay is read.
          yield* Effect.andThen(nextTurn, nextTurn)
          let orders = 0
          const order = Effect.suspend(() => Lock.guard(Effect.void, `order/${orders++}`, { ...options, wait: 2000 }))
          const burst = Effect.replicateEffect(Effect.ignore(order), 300, { concurrency: "unbounded" })
          yield* Effect.forkScoped(Effect.forever(burst))
          yield* until(text, () => lines.some((line) => line.includes(text)))
          for (const way of ways) way.heal("arrives")
        }).pipe(
          Effect.scoped,
          Effect.provide(Layer.provideMerge(Layer.orDie(layer(urls)), logger))
        )
        return lines
      })

    it.live(`${name} names it once while the server answers`, () =>
      Effect.gen(function*() {
        const lines = yield* linesUntil("Limit its concurrency", { drip: 20 })
        // On a slow machine, the queue of retries also warns of the overload, with advice of its own.
        const overloads = lines.filter((line) => line.includes("answers, but this process has more requests"))
        assert.lengthOf(overloads.filter((line) => line.includes("Limit its concurrency")), 1)
        assert.deepStrictEqual(overloads, [...new Set(overloads)])
      }), 180_000)

    it.live(`${name} does not blame it for a silent server`, () =>
      Effect.gen(function*() {
        const lines = yield* linesUntil("is unreachable", { withholdRequests: true, withholdReplies: true })
        const before = lines.slice(0, lines.findIndex((line) => line.includes("is unreachable")) + 1)
        assert.notMatch(before.join("\n"), /burst/)
      }), 180_000)
  }

  it.live("a process that was too busy to read an answer takes it, and keeps its connection", () =>
    Effect.gen(function*() {
      const { port, url } = yield* redisServer()
      const backend = yield* Redis.make({ url })
      yield* operations(backend).acquire("a", { key: "first" })
      const { call } = yield* visitor(port)
      const ids = Effect.map(call("CLIENT", "LIST"), (text) => String(text).match(/^id=\d+/gm))
      const before = yield* ids
      const attempt = operations(backend, { budget: Duration.seconds(1) }).acquire("b", { key: "second" })
      // It starts after the sockets were read, so timers come next.
      yield* nextTurn
      const fiber = yield* Effect.forkChild(attempt, immediately)
      const end = performance.now() + 1100
      const keys = () => execFileSync("redis-cli", ["-p", String(port), "KEYS", "*second*"], { encoding: "utf8" })
      while (!keys().includes("second") || performance.now() < end) execFileSync("sleep", ["0.1"])
      yield* Fiber.join(fiber)
      assert.deepStrictEqual(yield* ids, before)
    }))
})
