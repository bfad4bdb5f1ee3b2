/** A URL's `keyPrefix` reaches the locks of an ioredis client that has this prefix, on each kind of Redis. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, type Layer, Option, Redacted, type Scope } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as RedisLock from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { Redis } from "ioredis"
import { run } from "../support/commandLine.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { sentinel } from "../support/servers/Sentinel.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { startNode } from "../support/servers/singleNodeCluster.ts"

const keyPrefix = "my app+é*:"
const query = `keyPrefix=${encodeURIComponent(keyPrefix)}`
const defaults = { ttl: "5 minutes", operationTimeout: "1 minute" } as const

/** A client that reads the prefix from its own URL, as an application's may. */
const clientAt = (port: number) =>
  Effect.acquireRelease(
    Effect.sync(() => new Redis(`redis://127.0.0.1:${port}?${query}`)),
    (client) => Effect.sync(() => client.disconnect())
  )

const applicationAt = (port: number) => Effect.map(clientAt(port), (client) => RedisLock.layer({ client, defaults }))

interface Setup {
  readonly application: Layer.Layer<LockBackend, unknown>
  /** The URL of the application's server. Another option can be appended to it. */
  readonly start: string
}

const setups: Readonly<Record<string, Effect.Effect<Setup, unknown, Scope.Scope>>> = {
  redis: Effect.gen(function*() {
    const { port } = yield* redisServer()
    return { application: yield* applicationAt(port), start: `redis://127.0.0.1:${port}?` }
  }),
  "redis+unix": Effect.gen(function*() {
    const { directory, port } = yield* redisServer("--unixsocket", "redis.sock")
    return { application: yield* applicationAt(port), start: `redis+unix://${directory}/redis.sock?` }
  }),
  "redis+sentinel": Effect.gen(function*() {
    const { port } = yield* redisServer()
    const start = `redis+sentinel://127.0.0.1:${(yield* sentinel(port)).port}/main?`
    return { application: yield* applicationAt(port), start }
  }),
  "redis+cluster": Effect.gen(function*() {
    const { cluster, server } = yield* startNode(0, 16_383)
    const application = RedisLock.layer({ client: yield* cluster(keyPrefix), defaults })
    return { application, start: `redis+cluster://127.0.0.1:${server.port}?` }
  }),
  redlock: Effect.gen(function*() {
    const ports = (yield* Effect.replicateEffect(redisServer(), 3)).map(({ port }) => port)
    const nodes = (yield* Effect.forEach(ports, clientAt)).map((client) => ({ client }))
    const options = { restartGuard: false, perNodeTimeout: "20 seconds", maxTtl: "5 minutes", defaults } as const
    const hosts = ports.map((port) => `127.0.0.1:${port}`).join()
    const start = `redlock://${hosts}?restartGuard=false&perNodeTimeout=20s&maxTtl=5m&`
    return { application: Redlock.layer({ nodes, ...options }), start }
  })
}

const isFreeIn = (locks: Layer.Layer<LockBackend, unknown>) =>
  Effect.provide(Effect.map(Lock.guardIfAvailable(Effect.void, "books"), Option.isSome), locks)

const at = (url: string) => FromUrl.layer(Redacted.make(url), { defaults })

describe.skipIf(!isInstalled("redis-server"))("the option keyPrefix", () => {
  for (const [scheme, setup] of Object.entries(setups)) {
    it.live(`of a ${scheme}: URL gives programs and the command the locks of a client with that prefix`, () =>
      Effect.gen(function*() {
        const { application, start } = yield* setup
        const url = start + query
        const command = (...args: ReadonlyArray<string>) => run(args, { env: { EFFECT_LOCK_URL: url } })
        const rivals = Effect.gen(function*() {
          assert.isFalse(yield* isFreeIn(at(url)))
          assert.isTrue(yield* isFreeIn(at(start)))
          if (scheme !== "redlock") assert.isFalse(yield* isFreeIn(RedisLock.layer({ url, defaults })))
          assert.strictEqual((yield* command("run", "--try", "books", "--", "true")).code, 75)
          assert.match((yield* command("list")).stdout, /^books /m)
        })
        // Run the rivals outside the holder's context, as other processes would be.
        const context = yield* Effect.context<Scope.Scope>()
        yield* Effect.provide(Lock.guard(Effect.setContext(rivals, context), "books"), application)
        assert.isTrue(yield* isFreeIn(at(url)))
      }))
  }
})
