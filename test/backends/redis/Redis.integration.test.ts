import { assert, describe, it } from "@effect/vitest"
import {
  Config,
  ConfigProvider,
  Duration,
  Effect,
  Fiber,
  Layer,
  Logger,
  Option,
  Redacted,
  Schedule,
  Stream,
  Tracer
} from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { Cluster, Redis as Driver, type RedisOptions } from "ioredis"
import { inspect, isDeepStrictEqual } from "node:util"
import type { LockBackendError } from "../../../src/LockError.ts"
import { isBuiltIn } from "../../../src/LockOptions.ts"
import { failureOf, refused, tokenOf } from "../../support/backends/operations.ts"
import {
  budget,
  isInstalled,
  operations,
  recordWakeUps,
  start,
  ttl,
  visitor as visitorOf
} from "../../support/backends/redisLocks.ts"
import { immediately } from "../../support/immediately.ts"
import { logged } from "../../support/logged.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { inTime, until } from "../../support/until.ts"
import { withWatchedLock } from "../../support/watchedLock.ts"

const reasonOf = (error: LockBackendError) => `${error.reason._tag}: ${error.reason.detail}`
const misconfigured = (error: LockBackendError, about: RegExp) => {
  assert.strictEqual(error.reason._tag, "Misconfigured", error.message)
  assert.match(error.reason.detail, about)
}

describe.skipIf(!isInstalled("redis-server"))("the cost of a lock", () => {
  it.live("each operation is one request", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const locks = yield* open()
      yield* locks.release("first", (yield* locks.acquire("first")).handle)
      const requests = <E>(self: Effect.Effect<unknown, E>) =>
        Effect.gen(function*() {
          const before = yield* visitor.scripts
          yield* self
          return (yield* visitor.scripts) - before
        })
      const counts: Array<number> = []
      counts.push(yield* requests(locks.acquire("a")))
      const { handle } = yield* locks.acquire("a")
      counts.push(yield* requests(locks.tryAcquire("b")))
      // A script that the server does not know yet is sent twice: by its hash, and in full.
      yield* locks.renew("a", handle)
      counts.push(yield* requests(locks.renew("a", handle)))
      yield* locks.holder
      counts.push(yield* requests(locks.holder))
      yield* locks.breakLock("b", true)
      counts.push(yield* requests(locks.breakLock("a", true)))
      counts.push(yield* requests(locks.release("a", handle)))
      assert.deepStrictEqual(counts, [1, 1, 1, 1, 1, 1])
    }))

  it.live("a released lock leaves only its token counter, which expires", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const locks = yield* open()
      const { handle } = yield* locks.acquire("a")
      assert.strictEqual(yield* locks.release("a", handle), "Released")
      assert.deepStrictEqual(yield* visitor.keys, ["lock::{k}:f"])
      const remainingMillis = Number(yield* visitor.call("PTTL", "lock::{k}:f"))
      assert.isAbove(remainingMillis, 24 * 3_600_000)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("fencing tokens", () => {
  it.live("tokens keep growing after the server loses all data", () =>
    Effect.gen(function*() {
      const { open, server } = yield* start()
      const locks = yield* open({ restartGuard: false })
      const first = tokenOf(yield* locks.acquire("a"))
      yield* server.kill
      yield* server.start
      const second = tokenOf(yield* locks.acquire("b"))
      assert.isTrue(second > first, `${second} after ${first}`)
    }))

  it.live("if the server's clock is behind the counter, each grant raises the token by exactly 64", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const locks = yield* open()
      // Sixteen digits: a number printed as Lua does would lose the last two.
      const ahead = 8_999_999_999_999_990n
      yield* visitor.call("SET", "lock::{k}:f", String(ahead))
      for (let round = 0n; round < 3n; round++) {
        const grant = yield* locks.acquire(`owner-${round}`)
        assert.strictEqual(tokenOf(grant), ahead + 1n + 64n * round)
        yield* locks.release(`owner-${round}`, grant.handle)
      }
    }))

  it.live("a repeated attempt gets the same token", () =>
    Effect.gen(function*() {
      const locks = yield* (yield* start()).open()
      const first = yield* locks.acquire("a")
      assert.strictEqual(tokenOf(yield* locks.acquire("a")), tokenOf(first))
    }))
})

describe.skipIf(!isInstalled("redis-server"))("a draining lock", () => {
  it.live("a draining holder can't extend its lease by a repeated attempt or by waiting", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const locks = yield* open()
      yield* locks.acquire("a", { ttl: Duration.minutes(2) })
      assert.strictEqual(yield* locks.breakLock("a", false), "Draining")
      assert.strictEqual((yield* locks.tryAcquire("a", { willWait: true }))._tag, "Held")
      assert.isAtMost(Number(yield* visitor.call("PTTL", "lock::{k}")), 120_000)
      yield* locks.release("a")
      assert.deepStrictEqual(yield* visitor.keys, ["lock::{k}:f"])
    }))
})

describe.skipIf(!isInstalled("redis-server"))("other data in the database", () => {
  it.live("other data at a lock's key causes Misconfigured and is left unchanged", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const locks = yield* open()
      yield* visitor.call("LPUSH", "lock::{k}", "x")
      misconfigured(yield* failureOf(locks.tryAcquire("a")), /other data.*namespace/)
      misconfigured(yield* failureOf(locks.release("a")), /other data.*namespace/)
      yield* visitor.call("DEL", "lock::{k}")
      for (const text of ["some text", "2|a|1|1|h|{}", "1|a|b|c|h|{}"]) {
        yield* visitor.call("SET", "lock::{k}", text)
        const calls: ReadonlyArray<Effect.Effect<unknown, LockBackendError>> = [
          locks.tryAcquire("a"),
          locks.renew("a", "1"),
          locks.release("a"),
          locks.breakLock("a", true),
          locks.holder
        ]
        for (const call of calls) misconfigured(yield* failureOf(call), /other data/)
        assert.strictEqual(yield* visitor.call("GET", "lock::{k}"), text)
      }
    }))

  it.live("list skips keys that are not locks, and takes wildcards in a prefix literally", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const locks = yield* open({ namespace: "n*" })
      const others = yield* open({ namespace: "nx" })
      yield* visitor.call("SET", "lock:n*:x", "1")
      yield* visitor.call("SET", "lock:n*:{y}", "1")
      for (const key of ["a*b", "a*c", "axb", "a?b", "[a]b", "{a}*"]) yield* locks.acquire("o", { key })
      yield* others.acquire("o", { key: "a*d" })
      const list = (prefix: string) => {
        assert(locks.backend.list !== undefined)
        return Effect.map(Stream.runCollect(locks.backend.list(prefix)), (held) => held.map(({ key }) => key).sort())
      }
      assert.deepStrictEqual(yield* list("a*"), ["a*b", "a*c"])
      assert.deepStrictEqual(yield* list("[a]"), ["[a]b"])
      assert.deepStrictEqual(yield* list("{a}"), ["{a}*"])
      assert.lengthOf(yield* list(""), 6)
    }))

  it.live("list returns each lock once when there is more than a page of them", () =>
    Effect.gen(function*() {
      const locks = yield* (yield* start()).open()
      const keys = Array.from({ length: 1300 }, (_, index) => `key-${index}`).sort()
      yield* Effect.forEach(keys, (key) => locks.acquire("o", { key }), { concurrency: 100, discard: true })
      assert(locks.backend.list !== undefined)
      const held = yield* Stream.runCollect(locks.backend.list("key-"))
      assert.deepStrictEqual(held.map(({ key }) => key).sort(), keys)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("eviction and full memory", () => {
  const evicting = ["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]

  it.live("the layer refuses a server that evicts, and the error names the remedies", () =>
    Effect.gen(function*() {
      const locks = yield* (yield* start(...evicting)).open()
      const error = yield* failureOf(locks.tryAcquire("a"))
      misconfigured(error, /allkeys-lru.*noeviction.*acceptEviction/)
      assert.isFalse(error.isRetryable)
    }))

  it.live("acceptEviction lets the layer use a server that evicts", () =>
    Effect.gen(function*() {
      const locks = yield* (yield* start(...evicting)).open({ acceptEviction: true })
      yield* locks.acquire("a")
    }))

  it.live("the layer checks for eviction again on each new connection", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const locks = yield* open()
      const { handle } = yield* locks.acquire("a")
      yield* locks.release("a", handle)
      yield* visitor.call("CONFIG", "SET", "maxmemory", "100mb")
      yield* visitor.call("CONFIG", "SET", "maxmemory-policy", "volatile-ttl")
      yield* locks.acquire("b")
      yield* visitor.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
      const refused = Effect.matchEffect(locks.tryAcquire("b"), {
        onSuccess: () => Effect.succeed(false),
        onFailure: (error) => Effect.succeed(error.reason.detail.includes("volatile-ttl"))
      })
      yield* until("the new connection is checked", refused)
    }))

  it.live("the layer accepts any eviction policy if the server has no memory limit", () =>
    Effect.gen(function*() {
      const locks = yield* (yield* start("--maxmemory-policy", "allkeys-lru")).open()
      yield* locks.acquire("a")
    }))

  it.live("every operation works on a server whose memory is full", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start("--maxmemory-policy", "noeviction")
      const locks = yield* open()
      const waits = { willWait: true }
      const { handle } = yield* locks.acquire("a")
      // Subscribes first, because a full server may refuse a subscription.
      yield* locks.queue("b")
      yield* locks.release("b")
      yield* visitor.call("CONFIG", "SET", "maxmemory", "1")
      assert.strictEqual((yield* locks.renew("a", handle))._tag, "Renewed")
      yield* locks.acquire("a")
      // A queue entry, and a hand-over.
      yield* locks.queue("b", waits)
      assert.strictEqual(yield* locks.release("a", handle), "Released")
      yield* locks.awaitTurn("b")
      const given = yield* locks.acquire("b", waits)
      assert.strictEqual((yield* locks.renew("b", given.handle))._tag, "Renewed")
      assert.isAbove(Number(yield* visitor.call("PTTL", "lock::{k}")), 15_000)
      // A tombstone and a cooldown.
      assert.strictEqual(yield* locks.release("b", undefined, { unanswered: true }), "Released")
      refused(yield* locks.tryAcquire("b"))
      const last = yield* locks.acquire("c")
      assert.strictEqual(yield* locks.release("c", last.handle, { closedFor: ttl }), "Released")
      refused(yield* locks.tryAcquire("d"))
      yield* locks.acquire("a", { key: "drained" })
      const { backend } = locks
      assert.strictEqual(yield* backend.break!({ key: "drained", ownerId: "a", now: false, budget }), "Draining")
    }))
})

describe("options", () => {
  it.effect("the default schedule ignores its input", () =>
    Effect.gen(function*() {
      const { defaults } = yield* Redis.make({ url: "redis://127.0.0.1:1" })
      assert(defaults?.schedule !== undefined)
      assert.isTrue(isBuiltIn(defaults.schedule))
      const step = yield* Schedule.toStep(defaults.schedule)
      for (const min of [800, 1280, 1280]) {
        const [, delay] = yield* Effect.orDie(step(0, undefined as never))
        assert.isAtLeast(Duration.toMillis(delay), min)
        assert.isBelow(Duration.toMillis(delay), 2000)
      }
    }))

  const build = (options: unknown) => failureOf(Effect.scoped(Redis.make(options as Redis.Options)))

  const refused: ReadonlyArray<readonly [what: string, options: unknown, about: RegExp]> = [
    ["no server", {}, /one of url, options or client: each of them is undefined/],
    ["a variable that is not set", { url: undefined }, /one of url, options or client: url is undefined/],
    ["two servers", { url: "redis://localhost", options: {} }, /got url and options/],
    ["a port out of range", { options: { port: 70_000 } }, /options\.port must be a whole number up to 65535/],
    [
      "Sentinels without a name",
      { options: { sentinels: [{ host: "h" }] } },
      /options\.name must be the master's name/
    ],
    ["a malformed url", { url: "localhost" }, /url must be redis:/],
    ["a url with another scheme", { url: "http://localhost" }, /url must be redis:/],
    ["a url of Redlock", { url: "redlock://a,b,c" }, /url must be redis:.*fromUrl/],
    ["a url of Sentinels without a master", { url: "redis+sentinel://a,b" }, /needs the master's name/],
    ["a database that is no number", { url: "redis://localhost/x" }, /must be a database number/],
    ["options in a url", { url: "redis://localhost?enableOfflineQueue=true" }, /unknown option enableOfflineQueue/],
    ["a password that is not encoded", { url: "redis://:100%@localhost" }, /a literal % must be written as %25/],
    ["a client that is not from ioredis", { client: {} }, /Redis or Cluster of ioredis/],
    ["a bad namespace", { url: "redis://localhost", namespace: "\n" }, /namespace/],
    ["bad defaults", { url: "redis://localhost", defaults: { ttl: 0 } }, /the defaults: ttl/]
  ]
  // Values that a program without types may pass.
  const wrong: ReadonlyArray<unknown> = [null, 5, "wat", true, [], {}, () => {}, Symbol("wat"), 5n, Number.NaN]
  for (const option of ["url", "options", "client", "namespace", "acceptEviction", "defaults"]) {
    it.live(`${option} of the wrong type fails with Misconfigured, which names the option`, () =>
      Effect.gen(function*() {
        const isRight = { options: [{}], namespace: ["wat"], acceptEviction: [true], defaults: [{}] }[option] ?? []
        const server = ["url", "options", "client"].includes(option) ? {} : { url: "redis://localhost" }
        for (const value of wrong) {
          if (isRight.some((right) => isDeepStrictEqual(right, value))) continue
          misconfigured(yield* build({ ...server, [option]: value }), new RegExp(`^(the layer's )?${option}\\b`))
        }
      }))
  }

  it.live("anything but a valid options object fails with Misconfigured", () =>
    Effect.gen(function*() {
      for (const options of [undefined, ...wrong]) misconfigured(yield* build(options), /options|url/)
    }))

  for (const [what, options, about] of refused) {
    it.live(`building the layer with ${what} fails with Misconfigured`, () =>
      Effect.map(build(options), (error) => {
        assert.strictEqual(error.operation, "build")
        misconfigured(error, about)
      }))
  }

  it.live("the layer refuses a second ? in its url, as fromUrl does", () =>
    Effect.gen(function*() {
      const error = yield* Effect.flip(Redis.make({ url: "redis+cluster://127.0.0.1:1?namespace=billing?ttl=1m" }))
      assert.match(error.message, /Misconfigured: .*namespace.*ttl/)
    }))

  for (const end of ["?family=4?namespace=a", "/0?family=0;namespace=a", "#namespace=a", "?family=4#x&namespace=a"]) {
    it.live(`a url that ends with ${end} is refused, also by Redlock`, () =>
      Effect.gen(function*() {
        const url = `redis://127.0.0.1:1${end}`
        for (const made of [Redis.make({ url }), Redlock.make({ nodes: [url] })]) {
          const { message } = yield* Effect.flip(made)
          assert.match(message, /Misconfigured: .*has an option (inside the value of family|after a #), .* remove that/)
          assert.notInclude(message, "namespace=a")
        }
      }))
  }

  it.live("a url with only family, or with a remark after a #, gets no warning", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual((yield* logged(Redis.make({ url: "redis://127.0.0.1:1?family=4#locks" }))).lines, [])
    }))

  it.live("the layer reads the password and the database from a url", () =>
    Effect.gen(function*() {
      const { port } = yield* redisServer("--requirepass", "p@ss/word")
      const visitor = yield* visitorOf(port, { password: "p@ss/word" })
      const authority = `:p%40ss%2Fword@127.0.0.1:${port}`
      // The last is written as a file or an environment variable may contain it.
      const urls = [`redis://${authority}/3?family=4`, `valkey://${authority}/4`, ` "REDIS://${authority}/5/"\n`]
      for (const [index, url] of urls.entries()) {
        const backend = yield* Redis.make({ url: Redacted.make(url) })
        yield* operations(backend).tryAcquire("a")
        yield* visitor.call("SELECT", 3 + index)
        assert.include(yield* visitor.keys, "lock::{k}", url)
      }
    }))

  it.live("layerConfig reads its options from configuration", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      const locks = Redis.layerConfig({
        url: Config.Redacted("REDIS_URL"),
        namespace: Config.String("LOCK_NAMESPACE"),
        defaults: { ttl: Config.Duration("LOCK_TTL") }
      })
      const provider = ConfigProvider.fromUnknown({
        REDIS_URL: server.url,
        LOCK_NAMESPACE: "app",
        LOCK_TTL: "5 minutes"
      })
      yield* Effect.scoped(Effect.gen(function*() {
        yield* withLock("k")
        const remainingMillis = Number(yield* visitor.call("PTTL", "lock:app:{k}"))
        assert.isAtMost(remainingMillis, 300_000)
        // More than the default ttl.
        assert.isAbove(remainingMillis, 30_000)
      })).pipe(Effect.provide(locks), Effect.provideService(ConfigProvider.ConfigProvider, provider))
    }))

  it.live("a layer is built although its server is down", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      yield* server.kill
      const backend = yield* Redis.make({ url: server.url })
      const attempt = operations(backend).tryAcquire("a")
      const error = yield* failureOf(attempt)
      assert.match(reasonOf(error), /^Unreachable: no answer from 127\.0\.0\.1:\d+: ECONNREFUSED/)
      yield* server.start
      yield* attempt
    }))
})

const withClient = (options: RedisOptions) =>
  Effect.gen(function*() {
    const { server, visitor } = yield* start()
    const client = yield* Effect.acquireRelease(
      Effect.sync((): Driver =>
        new Driver({
          port: server.port,
          host: "127.0.0.1",
          ...(options as RedisOptions & { replyMapping: "legacy" })
        })
      ),
      (client) => Effect.sync(() => client.disconnect())
    )
    client.on("error", () => {})
    return { client, visitor, server }
  })

describe.skipIf(!isInstalled("redis-server"))("the user's own client", () => {
  const hostile: ReadonlyArray<readonly [what: string, options: RedisOptions]> = [
    ["with ioredis' own defaults", {}],
    ["that speaks RESP2", { protocol: 2 }],
    ["that waits forever for a server", { maxRetriesPerRequest: null }],
    ["that resends nothing", { autoResendUnfulfilledCommands: false, enableOfflineQueue: false }],
    ["that connects late", { lazyConnect: true }],
    ["that pipelines by itself", { enableAutoPipelining: true }],
    ["with a key prefix", { keyPrefix: "pre*{x}:" }],
    ["with numbers as strings", { stringNumbers: true }],
    ["with the shapes of RESP3", { replyMapping: "resp3" } as RedisOptions],
    ["of another database", { db: 5 }],
    ["with a commandTimeout", { commandTimeout: 60_000 }]
  ]
  for (const [what, options] of hostile) {
    it.live(`every operation works on a client ${what}`, () =>
      Effect.gen(function*() {
        const { client } = yield* withClient(options)
        const backend = yield* Redis.make({ client })
        yield* Effect.gen(function*() {
          yield* Lock.guard(
            Effect.gen(function*() {
              assert.strictEqual((yield* Lock.inspect("k")).length, 1)
              assert.deepStrictEqual((yield* Stream.runCollect(Lock.list(""))).map((key) => String(key)).length, 1)
              assert.isTrue(Option.isNone(yield* Lock.detached(Effect.scoped(Lock.withLockIfAvailable("k")))))
            }),
            "k"
          )
        }).pipe(Effect.provideService(LockBackend, backend))
        const waiting = { willWait: true }
        const [one, other] = [operations(backend, waiting), operations(yield* Redis.make({ client }), waiting)]
        const { handle } = yield* one.acquire("a")
        assert.strictEqual(yield* one.renewalOutcome("a", handle), "Renewed")
        yield* other.expectRefusal("b")
        yield* one.release("a", handle)
        yield* Effect.timeout(other.awaitTurn("b"), "2 minutes")
        yield* other.acquire("b")
      }))
  }

  for (const text of ["a:b:", "{a}:", "a{b", "}{"]) {
    it.live(`a release wakes a waiter if the key, namespace and keyPrefix contain ${text}`, () =>
      Effect.gen(function*() {
        const { client, server } = yield* withClient({ keyPrefix: text })
        const woken = yield* recordWakeUps(server.port)
        const locks = operations(yield* Redis.make({ client, namespace: text }), { key: text })
        for (const part of [undefined, { permits: 1, limit: 1 }]) {
          const waiter = part === undefined ? "exclusive" : "permit"
          const { handle } = yield* locks.acquire("holder", { part })
          yield* locks.queue(waiter, { part })
          yield* locks.release("holder", handle, { part })
          assert.include(yield* woken, waiter)
          yield* inTime("the waiter is woken", locks.awaitTurn(waiter, { part }))
          yield* locks.release(waiter, undefined, { part })
        }
      }))
  }

  it.live("the layer neither closes nor changes the client, and closes its own subscriber connection", () =>
    Effect.gen(function*() {
      const { client, visitor } = yield* withClient({})
      yield* Effect.promise(() => client.ping())
      const listeners = () => ["ready", "close", "end"].map((event) => client.listenerCount(event))
      const before = listeners()
      const options = { ...client.options }
      const commands = Object.keys(client)
      yield* Effect.scoped(Effect.gen(function*() {
        const locks = operations(yield* Redis.make({ client }), { willWait: true })
        yield* locks.tryAcquire("a")
        yield* locks.tryAcquire("b")
        assert.match(String(yield* visitor.call("CLIENT", "LIST", "TYPE", "pubsub")), /sub=1/)
      }))
      assert.strictEqual(client.status, "ready")
      assert.deepStrictEqual({ ...client.options }, options)
      assert.deepStrictEqual(Object.keys(client), commands)
      assert.deepStrictEqual(listeners(), before)
      yield* Effect.eventually(
        Effect.flatMap(
          visitor.call("CLIENT", "LIST", "TYPE", "pubsub"),
          (list) => list === "" ? Effect.void : Effect.fail(0)
        )
      ).pipe(Effect.timeout("2 minutes"))
    }))

  const refused: ReadonlyArray<readonly [what: string, options: RedisOptions, about: RegExp]> = [
    [
      "resends abandoned requests but has no offline queue for their releases",
      { enableOfflineQueue: false },
      /autoResendUnfulfilledCommands.*maxRetriesPerRequest: 0/
    ],
    ["is for replicas", { role: "slave" }, /replicas.*role: "master"/],
    ["is in monitor mode", { monitor: true }, /monitor mode.*monitor: false/],
    ["does not reconnect", { retryStrategy: null }, /does not reconnect.*retryStrategy/]
  ]
  for (const [what, options, about] of refused) {
    it.live(`the layer refuses a client that ${what}, and names the option to change`, () =>
      Effect.gen(function*() {
        const client = new Driver({ ...options, lazyConnect: true, replyMapping: "legacy" })
        misconfigured(yield* failureOf(Redis.make({ client })), about)
      }))
  }

  it.live("a call fails with Misconfigured on a subscribed client, and with Unreachable on a closed one", () =>
    Effect.gen(function*() {
      const { client } = yield* withClient({ protocol: 2 })
      yield* Effect.promise(() => client.subscribe("x"))
      const backend = yield* Redis.make({ client })
      const attempt = operations(backend).tryAcquire("a")
      misconfigured(yield* failureOf(attempt), /subscriber or monitor mode/)
      client.disconnect()
      yield* Effect.promise(() => new Promise((resolve) => client.once("end", resolve)))
      assert.match(reasonOf(yield* failureOf(attempt)), /^Unreachable: .*closed/)
    }))

  it.live("a Cluster client has no fair queue", () =>
    Effect.gen(function*() {
      const client = new Cluster([{ port: 1, host: "127.0.0.1" }], { lazyConnect: true })
      const backend = yield* Redis.make({ client })
      assert.isFalse(backend.capabilities.fair)
      assert.isUndefined(backend.awaitTurn)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("a client that other code uses too", () => {
  const shared = (options: RedisOptions = {}) =>
    Effect.gen(function*() {
      const { client, ...rest } = yield* withClient(options)
      yield* Effect.promise(() => client.ping())
      return { client, locks: operations(yield* Redis.make({ client })), ...rest }
    })
  const ofClient = (what: () => Promise<unknown>) => Effect.promise(what)
  /** The databases that contain the lock. */
  const databases = (visitor: Effect.Success<ReturnType<typeof visitorOf>>) =>
    Effect.filter(Array.from({ length: 16 }, (_, index) => index), (index) =>
      Effect.map(
        Effect.andThen(visitor.call("SELECT", index), visitor.call("EXISTS", "lock::{k}")),
        (count) => count === 1
      ))

  for (const home of [0, 3]) {
    it.live(`a client made for database ${home} keeps its locks there, and calls fail while another database is selected`, () =>
      Effect.gen(function*() {
        const { client, locks, visitor } = yield* shared({ db: home })
        const about = new RegExp(`made for database ${home}.* has selected database 8.*client\\.duplicate\\(\\)`)
        const { handle } = yield* locks.acquire("a")
        // The SELECT is sent, but not yet answered.
        const chosen = client.select(8)
        misconfigured(yield* failureOf(locks.tryAcquire("b")), about)
        yield* ofClient(() => chosen)
        misconfigured(yield* failureOf(locks.renew("a", handle)), about)
        misconfigured(yield* failureOf(locks.holder), about)
        assert.deepStrictEqual(yield* databases(visitor), [home])
        yield* ofClient(() => client.select(home))
        assert.strictEqual((yield* locks.renew("a", handle))._tag, "Renewed")
        yield* ofClient(() => client.pipeline().select(8).set("x", 1).select(home).exec())
        assert.strictEqual(yield* locks.release("a", handle), "Released")
        assert.deepStrictEqual(yield* databases(visitor), [])
      }))

    it.live(`a client that left database ${home} before the layer was built is refused until it returns`, () =>
      Effect.gen(function*() {
        const { client, visitor } = yield* withClient({ db: home })
        yield* ofClient(() => client.select(8))
        const locks = operations(yield* Redis.make({ client }))
        for (let index = 0; index < 2; index++) {
          misconfigured(yield* failureOf(locks.tryAcquire("a")), /has selected database 8\./)
          // After a reconnect the client selects database 8 again.
          yield* visitor.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
          yield* ofClient(() => client.ping())
        }
        yield* ofClient(() => client.select(home))
        yield* locks.acquire("a")
        assert.deepStrictEqual(yield* databases(visitor), [home])
      }))
  }

  it.live("with auto-pipelining, a lock's commands are sent before a later SELECT", () =>
    Effect.gen(function*() {
      const { client, locks, visitor } = yield* shared({ enableAutoPipelining: true })
      yield* locks.release("first", (yield* locks.acquire("first")).handle)
      const acquiring = yield* Effect.forkChild(locks.acquire("a"), immediately)
      yield* ofClient(() => client.select(8))
      yield* Fiber.join(acquiring)
      assert.deepStrictEqual(yield* databases(visitor), [0])
    }))

  it.live("a client whose SELECT was refused takes no lock until the server accepts it on the same connection", () =>
    Effect.gen(function*() {
      const { client } = yield* withClient({ db: 3 })
      yield* ofClient(() => client.acl("SETUSER", "default", "-select"))
      const lock = Effect.provideService(Lock.guard(Effect.void, "k"), LockBackend, yield* Redis.make({ client }))
      assert.match((yield* failureOf(lock)).message, /Unauthorized/)
      yield* ofClient(() => client.acl("SETUSER", "default", "+select"))
      yield* lock
    }))

  it.live("a call fails with Misconfigured after the client's keyPrefix has changed", () =>
    Effect.gen(function*() {
      const { client, locks } = yield* shared({ keyPrefix: "one:" })
      yield* locks.acquire("a")
      client.options.keyPrefix = "two:"
      misconfigured(yield* failureOf(locks.tryAcquire("b")), /keyPrefix .* has changed.*client\.duplicate\(\)/)
    }))

  it.live("a call during other code's MULTI fails with Misconfigured, and leaves no lock after EXEC", () =>
    Effect.gen(function*() {
      const { client, locks, visitor } = yield* shared()
      yield* locks.release("first", (yield* locks.acquire("first")).handle)
      yield* ofClient(() => client.multi({ pipeline: false }))
      const lock = Effect.provideService(Lock.guard(Effect.void, "k"), LockBackend, locks.backend)
      const error = yield* failureOf(Effect.provide(lock, Logger.layer([])))
      assert(error._tag === "LockBackendError")
      misconfigured(error, /MULTI.*client\.duplicate\(\)/)
      yield* ofClient(() => client.exec())
      yield* until("it is free", Effect.map(databases(visitor), (found) => found.length === 0))
      yield* lock
    }))

  it.live("a call that times out behind other code's BLPOP names that command", () =>
    Effect.gen(function*() {
      const { client, locks, visitor } = yield* shared()
      yield* locks.acquire("a")
      const popped = client.blpop("list", 0)
      const error = yield* failureOf(locks.tryAcquire("b", { budget: Duration.millis(300) }))
      assert.match(reasonOf(error), /^TimedOut: .*BLPOP of other code.*client\.duplicate\(\)/)
      yield* visitor.call("RPUSH", "list", "x")
      yield* ofClient(() => popped)
      assert.strictEqual((yield* locks.tryAcquire("c"))._tag, "Held")
    }))

  it.live("the layer checks for eviction again when the client silently moves to another server", () =>
    Effect.gen(function*() {
      const { client, locks } = yield* shared()
      yield* locks.acquire("a")
      const { port } = yield* redisServer("--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru")
      const { driver } = yield* visitorOf(port)
      yield* ofClient(() => driver.ping())
      // As ioredis 6.2 does it when a server says MOVING.
      const { commandQueue, condition, stream } = driver
      const before = client.stream
      Object.assign(client, { commandQueue, condition, stream })
      misconfigured(yield* failureOf(locks.tryAcquire("b")), /maxmemory-policy allkeys-lru/)
      before.destroy()
    }))

  it.live("a call fails with Misconfigured even before the client's SUBSCRIBE is confirmed", () =>
    Effect.gen(function*() {
      const { client, locks } = yield* shared({ protocol: 2 })
      yield* locks.acquire("a")
      const subscribed = client.subscribe("x")
      misconfigured(yield* failureOf(locks.tryAcquire("b")), /subscriber or monitor mode/)
      yield* ofClient(() => subscribed)
      misconfigured(yield* failureOf(locks.tryAcquire("b")), /subscriber or monitor mode/)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("secrets", () => {
  const canary = "canary-5f1c"

  it.live("no error contains the password, whatever the state of the server", () =>
    Effect.gen(function*() {
      const { server } = yield* start("--requirepass", "right")
      const errorAt = (url: string) =>
        Effect.gen(function*() {
          const backend = yield* Redis.make({ url })
          const attempt = backend.tryAcquire({
            key: "k",
            ownerId: `${canary}-owner`,
            ttl,
            metadata: { job: canary },
            willWait: true,
            budget
          })
          return yield* failureOf(attempt)
        }).pipe(Effect.scoped)
      const wrong = `redis://user-${canary}:pass-${canary}@127.0.0.1:${server.port}`
      const errors = [
        yield* errorAt(wrong),
        yield* errorAt(`redis://127.0.0.1:${server.port}`),
        yield* failureOf(Effect.scoped(Redis.make({ url: `redis://:${canary}%@x` }))),
        yield* failureOf(Effect.scoped(Redis.make({ url: `${canary}://${canary}@x` })))
      ]
      yield* server.kill
      errors.push(yield* errorAt(wrong))
      assert.deepStrictEqual(errors.map(({ reason }) => reason._tag), [
        "Unauthorized",
        "Unauthorized",
        "Misconfigured",
        "Misconfigured",
        "Unreachable"
      ])
      for (const error of errors) {
        const output = [
          String(error),
          JSON.stringify(error),
          error.stack,
          Redacted.isRedacted(error.cause) ? "" : error.cause
        ]
        assert.notInclude(output.join("\n"), canary)
      }
    }))
})

describe.skipIf(!isInstalled("redis-server"))("logs and traces", () => {
  it.live("the logs and spans of a lease that is lost with its server contain no password", () =>
    Effect.gen(function*() {
      const canary = "canary-93bd"
      const server = yield* redisServer("--requirepass", canary)
      const output: Array<string> = []
      const logger = Logger.make<unknown, void>((entry) => {
        output.push(inspect({ message: entry.message, cause: entry.cause }, { depth: 20, showHidden: true }))
      })
      const tracer = Tracer.make({
        span: (options) => {
          const span = new Tracer.NativeSpan(options)
          spans.push(span)
          return span
        }
      })
      const spans: Array<Tracer.NativeSpan> = []
      const backend = yield* Redis.make({ url: `redis://:${canary}@127.0.0.1:${server.port}` })
      yield* Effect.scoped(Effect.gen(function*() {
        const lease = yield* Effect.eventually(withWatchedLock("k", { ttl: "1 second" }))
        yield* server.kill
        yield* Effect.timeout(Effect.flip(lease.lost), "2 minutes")
      })).pipe(
        Effect.provideService(LockBackend, backend),
        Effect.provideService(Tracer.Tracer, tracer),
        Effect.provide(Logger.layer([logger]))
      )
      assert.isNotEmpty(output)
      assert.isNotEmpty(spans)
      assert.match(output.join("\n"), /of lock "k" was lost/)
      for (const span of spans) {
        output.push(inspect([span.name, span.attributes, span.events, span.status], { depth: 20 }))
      }
      assert.notInclude(output.join("\n"), canary)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("the layer", () => {
  it.live("closing the layer closes its connections", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      const program = Effect.scoped(Effect.andThen(withLock("k"), Effect.void))
      yield* Effect.provide(program, Redis.layer({ url: server.url }))
      yield* Effect.eventually(
        Effect.flatMap(
          visitor.call("CLIENT", "LIST"),
          (list) => /name=effect-lock/.test(String(list)) ? Effect.fail(0) : Effect.void
        )
      ).pipe(Effect.timeout("2 minutes"))
      assert.notInclude(yield* visitor.keys, "lock::{k}")
    }))

  it.live("Redis.layer returns a Layer", () =>
    Effect.sync(() => assert.isTrue(Layer.isLayer(Redis.layer({ url: "redis://localhost" })))))
})
