/**
 * The error at each stage at which a connection can fail or a server can refuse a call: its reason, its outcome, and
 * that no caller waits for a timeout when nothing could be sent.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Logger, type Scope } from "effect"
import { Lock, LockBackend, type LockBackendError } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import { Redis as Driver } from "ioredis"
import { failureOf } from "../../../support/backends/operations.ts"
import { isInstalled, operations, start } from "../../../support/backends/redisLocks.ts"
import { immediately } from "../../../support/immediately.ts"
import { closedPort } from "../../../support/servers/closedPort.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { handshakeReply, respServer, tcpServer } from "../../../support/servers/respServer.ts"
import { inTime, until } from "../../../support/until.ts"

const installed = isInstalled("redis-server")

/** A server that answers everything with one error. */
const turningAway = (words: string) =>
  Effect.map(
    tcpServer((bytes, peer) => {
      peer.say(`-${words}\r\n`)
      return bytes.length
    }),
    ({ port }) => `redis://127.0.0.1:${port}`
  )

const urlOf = ({ port }: { readonly port: number }) => `redis://127.0.0.1:${port}`

/** Each fault, a url that leads to it, and the error that the caller gets. */
const stages: ReadonlyArray<
  readonly [
    what: string,
    url: Effect.Effect<string, never, Scope.Scope>,
    reason: LockBackendError["reason"]["_tag"],
    RegExp
  ]
> = [
  ["nothing listens on the port", Effect.map(closedPort, (port) => urlOf({ port })), "Unreachable", /ECONNREFUSED/],
  ["there is no such host", Effect.succeed(`redis://${"a".repeat(63)}.invalid`), "Unreachable", /ENOTFOUND|EAI_AGAIN/],
  [
    "the server speaks no TLS",
    Effect.map(turningAway("ERR Protocol error"), (url) => url.replace("redis:", "rediss:")),
    "Misconfigured",
    /no TLS connection.*does this port use TLS/
  ],
  [
    "the server closes the connection",
    Effect.map(respServer(() => undefined), urlOf),
    "Unreachable",
    /nothing was sent|ECONNRESET/
  ],
  [
    "the server is not Redis",
    Effect.map(respServer(() => "HTTP/1.1 400 Bad Request\r\n\r\n"), urlOf),
    "Unreachable",
    /does not speak the Redis protocol/
  ],
  [
    "the server is in protected mode",
    turningAway("DENIED Redis is running in protected mode"),
    "Misconfigured",
    /protected/
  ],
  [
    "the server has too many clients",
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("CONFIG", "SET", "maxclients", 1)
      return `${server.url}/1`
    }),
    "Throttled",
    /maxclients/
  ],
  [
    "the server requires a password",
    Effect.map(redisServer("--requirepass", "x"), urlOf),
    "Unauthorized",
    /NOAUTH.*password/
  ],
  [
    "the password is wrong",
    Effect.map(redisServer("--requirepass", "x"), ({ port }) => `redis://:y@127.0.0.1:${port}`),
    "Unauthorized",
    /WRONGPASS/
  ],
  [
    "the user is unknown to a server that needs no login",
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
    "the server is a node of a Cluster",
    Effect.map(redisServer("--cluster-enabled", "yes"), ({ url }) => `${url}/1`),
    "Misconfigured",
    // Valkey 9 may have more databases than one on a cluster.
    /new Cluster|no database with that number/
  ],
  [
    "the server is loading its data",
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
    "the server is a replica",
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("REPLICAOF", "127.0.0.1", yield* closedPort)
      return server.url
    }),
    "Unreachable",
    /READONLY.*replica/
  ],
  [
    "the server evicts keys",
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
    "the server has no scripting",
    Effect.map(redisServer("--rename-command", "EVALSHA", "", "--rename-command", "EVAL", ""), ({ url }) => url),
    "Misconfigured",
    /lacks EVALSHA/
  ]
]

/** The layer's own client, and the user's. */
const ways: Readonly<Record<string, (url: string) => Effect.Effect<Redis.Options, never, Scope.Scope>>> = {
  "by url": (url) => Effect.succeed({ url }),
  "by a client of the user's": (url) =>
    Effect.map(
      Effect.acquireRelease(
        Effect.sync(() => {
          const { hostname, password, pathname, port, protocol, username } = new URL(url)
          const client = new Driver({
            host: hostname,
            port: Number(port),
            db: Number(pathname.slice(1)),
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

/** With the user's client, ioredis does not pass on why the server refused the connection. */
const hiddenByDriver = ["the server is in protected mode", "the server has too many clients"]

/** Longer than any test runs, so a caller that waited for the timeout would fail the test. */
const hour = { ttl: "24 hours", operationTimeout: "1 hour" } as const

describe.skipIf(!installed).concurrent("calls that can't reach the lock", () => {
  for (const [what, stage, reason, detail] of stages) {
    it.live(`if ${what}, the call fails with ${reason} at once and leaves nothing to release`, () =>
      Effect.gen(function*() {
        const url = yield* stage
        for (const [way, optionsOf] of Object.entries(ways)) {
          if (way !== "by url" && hiddenByDriver.includes(what)) continue
          const { backend, tryAcquire } = operations(yield* Effect.orDie(Redis.make(yield* optionsOf(url))))
          const logged: Array<string> = []
          const errors = [
            yield* inTime(`the call fails ${way}`, failureOf(tryAcquire("a", { budget: Duration.hours(1) })))
          ]
          // A throttled call is retried until the operation's timeout.
          if (reason !== "Throttled") {
            const guarded = failureOf(Lock.guardIfAvailable(Effect.void, "k", hour)).pipe(
              Effect.provideService(LockBackend, backend),
              Effect.provide(Logger.layer([Logger.make(({ message }) => void logged.push(String(message)))]))
            )
            const error = yield* inTime(`the call fails ${way} again`, guarded)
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

describe.skipIf(!installed)("a connection that fails during a call", () => {
  const proxied = Effect.gen(function*() {
    const { open, server, visitor } = yield* start()
    const proxy = yield* faultProxy(server.port)
    const locks = yield* open({ url: `redis://127.0.0.1:${proxy.port}` })
    return { locks, proxy, visitor }
  })

  it.live("a reset or silence after the request was written leaves the outcome unknown", () =>
    Effect.gen(function*() {
      const { locks, proxy, visitor } = yield* proxied
      yield* locks.acquire("before", { key: "other" })
      yield* proxy.set({ loseReplies: true })
      // A waiter sees the first failure. Any other attempt is first resent over another connection.
      const attempt = locks.tryAcquire("a", { willWait: true, budget: Duration.hours(1) })
      const pending = yield* Effect.forkChild(failureOf(attempt), immediately)
      yield* until("it is granted", Effect.map(visitor.keys, (keys) => keys.includes("lock::{k}")))
      yield* proxy.reset
      const cut = yield* inTime("the call fails", Fiber.join(pending))
      assert.deepStrictEqual([cut.reason._tag, cut.outcome], ["Unreachable", "unknown"])
      yield* proxy.heal
      yield* until(
        "a call succeeds again",
        Effect.match(locks.holder, { onSuccess: () => true, onFailure: () => false })
      )
      yield* proxy.set({ loseReplies: true })
      const silent = yield* failureOf(locks.tryAcquire("a", { budget: Duration.millis(300) }))
      assert.deepStrictEqual([silent.reason._tag, silent.outcome], ["TimedOut", "unknown"])
    }))

  it.live("if the server accepts the connection and never answers, the outcome is none", () =>
    Effect.gen(function*() {
      const { port } = yield* tcpServer(() => 0)
      const locks = operations(yield* Effect.orDie(Redis.make({ url: urlOf({ port }) })))
      const error = yield* failureOf(locks.tryAcquire("a", { budget: Duration.millis(300) }))
      assert.match(error.reason.detail, /no connection.*nothing was sent/)
      assert.deepStrictEqual([error.reason._tag, error.outcome], ["Unreachable", "none"])
    }))
})
