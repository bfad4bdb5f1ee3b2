/**
 * What a call is told at each stage at which a connection, or a server's goodwill, can end: which kind of error, that
 * nothing was applied where nothing was, and that nobody waits for a timeout where nothing could be sent.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Logger, type Scope } from "effect"
import { Lock, LockBackend, type LockBackendError } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import { Redis as Driver } from "ioredis"
import { handshakeReply, respServer, tcpServer } from "../../stress/fuzz/respServer.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { faultProxy } from "../../support/servers/FaultProxy.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { failureOf, inTime, isInstalled, start, until, verbs } from "./redisLocks.ts"

const installed = isInstalled("redis-server")
const now = { startImmediately: true } as const

/** A server that says one thing to whoever says something. */
const turningAway = (words: string) =>
  Effect.map(
    tcpServer((bytes, peer) => {
      peer.say(`-${words}\r\n`)
      return bytes.length
    }),
    ({ port }) => `redis://127.0.0.1:${port}`
  )

const urlOf = ({ port }: { readonly port: number }) => `redis://127.0.0.1:${port}`

/** What keeps a call from the lock, as the url that leads there; and the reason that it is told. */
const stages: ReadonlyArray<
  readonly [
    what: string,
    url: Effect.Effect<string, never, Scope.Scope>,
    reason: LockBackendError["reason"]["_tag"],
    RegExp
  ]
> = [
  ["nobody listens", Effect.map(closedPort, (port) => urlOf({ port })), "Unreachable", /ECONNREFUSED/],
  ["there is no such host", Effect.succeed(`redis://${"a".repeat(63)}.invalid`), "Unreachable", /ENOTFOUND|EAI_AGAIN/],
  [
    "the server speaks no TLS",
    Effect.map(turningAway("ERR Protocol error"), (url) => url.replace("redis:", "rediss:")),
    "Misconfigured",
    /no TLS connection.*does this port use TLS/
  ],
  ["it hangs up", Effect.map(respServer(() => undefined), urlOf), "Unreachable", /nothing was sent|ECONNRESET/],
  [
    "it is no Redis",
    Effect.map(respServer(() => "HTTP/1.1 400 Bad Request\r\n\r\n"), urlOf),
    "Unreachable",
    /does not speak the Redis protocol/
  ],
  ["it is in protected mode", turningAway("DENIED Redis is running in protected mode"), "Misconfigured", /protected/],
  [
    "it has too many clients",
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("CONFIG", "SET", "maxclients", 1)
      return `${server.url}/1`
    }),
    "Throttled",
    /maxclients/
  ],
  ["it asks for a password", Effect.map(redisServer("--requirepass", "x"), urlOf), "Unauthorized", /NOAUTH.*password/],
  [
    "the password is wrong",
    Effect.map(redisServer("--requirepass", "x"), ({ port }) => `redis://:y@127.0.0.1:${port}`),
    "Unauthorized",
    /WRONGPASS/
  ],
  [
    "the user is unknown, though nobody needs to be one",
    Effect.map(redisServer(), ({ port }) => `redis://who:y@127.0.0.1:${port}`),
    "Unauthorized",
    /WRONGPASS/
  ],
  ["there is no such database", Effect.map(redisServer(), ({ url }) => `${url}/99`), "Misconfigured", /no database/],
  [
    "the user may not choose the database",
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("ACL", "SETUSER", "locks", "on", ">x", "~*", "&*", "+@all", "-select")
      return `redis://locks:x@127.0.0.1:${server.port}/3`
    }),
    "Unauthorized",
    /may not run SELECT/
  ],
  [
    "it is a node of a cluster",
    Effect.map(redisServer("--cluster-enabled", "yes"), ({ url }) => `${url}/1`),
    "Misconfigured",
    // Valkey 9 may have more databases than one on a cluster.
    /new Cluster|no database with that number/
  ],
  [
    "it loads its data",
    Effect.map(
      respServer((words) =>
        /^eval/i.test(words[0] ?? "")
          ? "-LOADING Redis is loading the dataset in memory\r\n"
          : handshakeReply(words).replace("loading:0", "loading:1")
      ),
      urlOf
    ),
    "Throttled",
    /is loading its data/
  ],
  [
    "it is a replica",
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("REPLICAOF", "127.0.0.1", "1")
      return server.url
    }),
    "Unreachable",
    /READONLY.*replica/
  ],
  [
    "it evicts keys",
    Effect.map(redisServer("--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"), ({ url }) => url),
    "Misconfigured",
    /evict/
  ],
  [
    "other data is where the lock should be",
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("LPUSH", "lock::{k}", "x")
      return server.url
    }),
    "Misconfigured",
    /other data/
  ],
  [
    "it has no scripts",
    Effect.map(redisServer("--rename-command", "EVALSHA", "", "--rename-command", "EVAL", ""), ({ url }) => url),
    "Misconfigured",
    /lacks EVALSHA/
  ]
]

/** By a client of ours, and by one of the user's. */
const ways: Readonly<Record<string, (url: string) => Effect.Effect<Redis.Options, never, Scope.Scope>>> = {
  "by url": (url) => Effect.succeed({ url }),
  "by a client of the user's": (url) =>
    Effect.map(
      Effect.acquireRelease(
        Effect.sync(() => {
          const { hostname, password, pathname, port, protocol, username } = new URL(url)
          const client = new Driver({
            ...{ host: hostname, port: Number(port), db: Number(pathname.slice(1)) },
            ...(password === "" ? {} : { password }),
            ...(username === "" ? {} : { username }),
            ...(protocol === "rediss:" ? { tls: {} } : {}),
            enableReadyCheck: false
          })
          client.on("error", () => {})
          return client
        }),
        (client) => Effect.sync(() => client.disconnect())
      ),
      (client) => ({ client })
    )
}

/** ioredis keeps to itself what a server has said that turns it away. */
const untold = ["it is in protected mode", "it has too many clients"]

/** Longer than any test runs: whoever waited for it would not be back. */
const hour = { ttl: "24 hours", operationTimeout: "1 hour" } as const

describe.skipIf(!installed).concurrent("a call that is kept from the lock, because", () => {
  for (const [what, stage, reason, detail] of stages) {
    it.live(`${what}: ${reason} at once, and nothing is left to release`, () =>
      Effect.gen(function*() {
        const url = yield* stage
        for (const [way, optionsOf] of Object.entries(ways)) {
          if (way !== "by url" && untold.includes(what)) continue
          const { backend, tryAcquire } = verbs(yield* Effect.orDie(Redis.make(yield* optionsOf(url))))
          const logged: Array<string> = []
          const errors = [yield* inTime(`it is told ${way}`, failureOf(tryAcquire("a", { budget: Duration.hours(1) })))]
          // Who asks to be asked again is, for as long as an answer would be waited for.
          if (reason !== "Throttled") {
            const guarded = failureOf(Lock.guardIfAvailable(Effect.void, "k", hour)).pipe(
              Effect.provideService(LockBackend, backend),
              Effect.provide(Logger.layer([Logger.make(({ message }) => void logged.push(String(message)))]))
            )
            const error = yield* inTime(`it is told ${way} again`, guarded)
            assert(error._tag === "LockBackendError")
            errors.push(error)
          }
          for (const error of errors) {
            assert.strictEqual(error.reason._tag, reason, `${way}: ${error.message}`)
            assert.match(error.reason.detail, detail, way)
            assert.strictEqual(error.outcome, "none", `${way}: ${error.message}`)
          }
          assert.deepStrictEqual(logged, [], way)
        }
      }))
  }
})

describe.skipIf(!installed)("a connection that ends", () => {
  const proxied = Effect.gen(function*() {
    const { open, server, visitor } = yield* start()
    const proxy = yield* faultProxy(server.port)
    const locks = yield* open({ url: `redis://127.0.0.1:${proxy.port}` })
    return { locks, proxy, visitor }
  })

  it.live("after the request was written leaves the outcome open, and so does silence", () =>
    Effect.gen(function*() {
      const { locks, proxy, visitor } = yield* proxied
      yield* locks.acquire("before", { key: "other" })
      yield* proxy.set({ loseReplies: true })
      // Who waits: nobody else is told before it was tried over another connection.
      const asked = locks.tryAcquire("a", { willWait: true, budget: Duration.hours(1) })
      const asking = yield* Effect.forkChild(failureOf(asked), now)
      yield* until("it is granted", Effect.map(visitor.keys, (keys) => keys.includes("lock::{k}")))
      yield* proxy.reset
      const cut = yield* inTime("it is told", Fiber.join(asking))
      assert.deepStrictEqual([cut.reason._tag, cut.outcome], ["Unreachable", "unknown"])
      yield* proxy.heal
      yield* until("it answers again", Effect.match(locks.holder, { onSuccess: () => true, onFailure: () => false }))
      yield* proxy.set({ loseReplies: true })
      const silent = yield* failureOf(locks.tryAcquire("a", { budget: Duration.millis(300) }))
      assert.deepStrictEqual([silent.reason._tag, silent.outcome], ["TimedOut", "unknown"])
    }))

  it.live("a server that accepts and says nothing was not asked for the lock", () =>
    Effect.gen(function*() {
      const { port } = yield* tcpServer(() => 0)
      const locks = verbs(yield* Effect.orDie(Redis.make({ url: urlOf({ port }) })))
      const error = yield* failureOf(locks.tryAcquire("a", { budget: Duration.millis(300) }))
      assert.match(error.reason.detail, /no connection.*nothing was sent/)
      assert.deepStrictEqual([error.reason._tag, error.outcome], ["Unreachable", "none"])
    }))
})
