/** Redlock on real masters: its options, its guarantees, and the servers and clients that it refuses. */
import { assert, describe, it } from "@effect/vitest"
import {
  Config,
  ConfigProvider,
  Duration,
  Effect,
  Exit,
  Fiber,
  Layer,
  Option,
  Redacted,
  Schedule,
  Schema,
  Scope,
  Stream
} from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as Redlock from "effect-lock/layers/Redlock"
import { Redis } from "ioredis"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { inspect } from "node:util"
import { granted, reasonOf, tokenOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import { wrongTypesAccepted } from "../../support/wrongOptionTypes.ts"
import {
  allFree,
  allHold,
  backendOn,
  grantOnAll,
  type Master,
  master,
  masters,
  operations,
  patient,
  ttl
} from "./masters.ts"

const refusal = (options: Redlock.Options) =>
  Effect.map(Effect.flip(Effect.scoped(Redlock.make(options))), (error) => {
    assert.strictEqual(error.operation, "build")
    assert(error.reason._tag === "Misconfigured", error.reason._tag)
    return error.reason.detail
  })

const nodes = ["redis://one", "redis://two", "redis://three"]

describe("the options of Redlock", () => {
  const wrong: ReadonlyArray<readonly [what: string, options: Redlock.Options, says: RegExp]> = [
    ["no nodes", { nodes: [] }, /nodes must name the masters/],
    ["a node of the wrong type", { nodes: [...nodes, 4 as never] }, /nodes\[3\] must be a url/],
    ["a url with another scheme", { nodes: [...nodes, "http://four"] }, /nodes\[3\]: url must be redis:\/\//],
    ["a node that is named twice", { nodes: [...nodes, "redis://two:6379"] }, /nodes\[1\] and nodes\[3\] are the same/],
    [
      "a node that is named twice, once by another user",
      { nodes: ["redis://a:b@ONE/1", "redis://c:d@one:6379"] },
      /nodes\[0\] and nodes\[1\] are the same server, .*Name each server once/
    ],
    ["this machine twice", { nodes: ["redis://localhost", "redis://127.0.0.1"] }, /are the same server/],
    [
      "a node behind Sentinel",
      { nodes: [{ options: { sentinels: [{ host: "s" }], name: "m" } }] },
      /nodes\[0\] is behind Sentinel, .*in a failover/
    ],
    ["a bad namespace", { nodes, namespace: "\n" }, /namespace/],
    ["a maxTtl below the minimum ttl", { nodes, maxTtl: 10 }, /maxTtl must be at least 1s/],
    ["a maxTtl that is NaN", { nodes, maxTtl: NaN }, /maxTtl/],
    ["a maxTtl of more than a day", { nodes, maxTtl: "2 days" }, /maxTtl/],
    ["a perNodeTimeout of 0", { nodes, perNodeTimeout: 0 }, /perNodeTimeout must be at least/],
    ["a negative drift", { nodes, drift: -0.1 }, /drift is -0\.1; allowed: a fraction of the ttl/],
    ["a drift that is no number", { nodes, drift: NaN }, /drift/],
    [
      "a default ttl above maxTtl",
      { nodes, maxTtl: "10 seconds", defaults: { ttl: "11 seconds" } },
      /not be more than maxTtl/
    ],
    ["impossible defaults", { nodes, defaults: { renewEvery: "1 hour" } }, /the defaults: renewEvery/]
  ]
  for (const [what, options, says] of wrong) {
    it.effect(`building the layer with ${what} fails with Misconfigured`, () =>
      Effect.map(refusal(options), (detail) => assert.match(detail, says)))
  }

  it.effect("an error about the options never contains a password", () =>
    Effect.gen(function*() {
      const secret = "canary-in-the-url"
      const url = `redis://user:${secret}@one`
      for (const wrong of [[url, url], [url, "http://x"], [`${url}/notanumber`], [Redacted.make(`${url}?db=1`)]]) {
        const error = yield* Effect.flip(Effect.scoped(Redlock.make({ nodes: wrong })))
        assert.notInclude(`${JSON.stringify(error)}${inspect(error, { depth: 20 })}${error.stack}`, secret)
      }
    }))

  it.effect("options of the wrong type fail with Misconfigured", () =>
    Effect.gen(function*() {
      const names = ["nodes", "namespace", "maxTtl", "restartGuard", "perNodeTimeout", "drift", "defaults"]
      const takes = { restartGuard: ["boolean"] } as const
      assert.deepStrictEqual(yield* wrongTypesAccepted({ nodes }, Redlock.make, names, takes), [])
    }))

  it.effect("a small maxTtl lowers the default ttl", () =>
    Effect.gen(function*() {
      const { defaults } = yield* Redlock.make({ nodes, maxTtl: "10 seconds" })
      assert.strictEqual(defaults?.ttl, 10_000)
      const left = yield* Redlock.make({ nodes, maxTtl: "10 seconds", defaults: { ttl: undefined } })
      assert.strictEqual(left.defaults?.ttl, 10_000)
    }))

  it.effect("layerConfig reads the options from configuration", () =>
    Effect.gen(function*() {
      const layer = Redlock.layerConfig({
        nodes: Config.Array(Schema.Redacted(Schema.String), "MASTERS"),
        namespace: Config.String("NAMESPACE")
      })
      const config = ConfigProvider.fromUnknown({ MASTERS: nodes, NAMESPACE: "n" })
      const context = yield* Effect.provideService(Layer.build(layer), ConfigProvider.ConfigProvider, config)
      assert.strictEqual(context.mapUnsafe.has(LockBackend.key), true)
    }))
})

// On the test clock no master times out. Only tests that need real time, or the core's timers, use `it.live`. These
// options give each master 20 seconds there, which is a third of the `operationTimeout`.
const slowMasters = { perNodeTimeout: "1 minute" } as const
const slowCalls = { ttl, operationTimeout: "1 minute" } as const

describe.skipIf(!isInstalled("redis-server")).concurrent("Redlock", () => {
  it.live("an attempt with a majority succeeds although one master is down, and its release leaves no lock", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const locks = operations(yield* backendOn(all, slowMasters))
      yield* grantOnAll(all, locks, "a", "before")
      yield* locks.release("a", undefined, { key: "before" })
      yield* all[1]!.kill
      yield* until("the connection is closed", () => all[1]!.proxy.connections() === 0)
      const { degraded, fencingToken, handle } = yield* locks.acquire("a")
      assert.match(degraded ?? "", /^1 of 3 Redis nodes failed: 127\.0\.0\.1:\d+ is not connected$/)
      assert.isTrue(Option.isSome(fencingToken))
      assert.strictEqual(yield* locks.release("a", handle), "Released")
      yield* allFree([all[0]!, all[2]!])
    }))

  it.live("a lease has its key and remaining time, and the masters keep it for longer than the holder trusts it", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const backend = yield* backendOn(all, slowMasters)
      const lease = yield* withLock("the key", { ...slowCalls, ttl: "200 seconds" }).pipe(
        Effect.provideService(LockBackend, backend)
      )
      assert.strictEqual(lease.key, "the key")
      const remaining = Duration.toMillis(yield* lease.remaining)
      assert.isAtMost(remaining, 190_000)
      assert.isAtLeast(remaining, 100_000)
      const keepsItLonger = Effect.fnUntraced(function*({ client }: Master) {
        const [key] = yield* Effect.promise(() => client.keys("*:l:*"))
        const left = yield* Effect.promise(() => client.pttl(key!))
        assert.isAbove(left, Duration.toMillis(yield* lease.remaining))
        assert.isAtMost(left, 202_002)
      })
      const granting = yield* Effect.filter(all, ({ locks }) => Effect.map(locks, ({ length }) => length === 1))
      assert.isAtLeast(granting.length, 2)
      yield* Effect.forEach(granting, keepsItLonger)
      yield* allHold(all, lease.ownerId, lease.renew)
      yield* Effect.forEach(all, keepsItLonger)
    }))

  it.live("the caller's schedule sets the number of attempts", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const backend = yield* backendOn(all, slowMasters)
      yield* operations(backend).acquire("a")
      const schedule = Schedule.spaced("20 millis").pipe(Schedule.upTo({ times: 3 }))
      const error = yield* Effect.flip(
        withLock("k", { ...slowCalls, schedule }).pipe(Effect.provideService(LockBackend, backend))
      )
      assert(error._tag === "LockContended", error._tag)
      assert.strictEqual(error.reason, "ScheduleOver")
      assert.strictEqual(error.attempts, 4)
      assert.strictEqual(error.holders[0]?.ownerId, "a")
    }))

  it.effect("a release by a caller without the lock, or by an earlier holder, frees nothing", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const locks = operations(yield* backendOn(all))
      yield* locks.acquire("a")
      assert.strictEqual(yield* locks.release("b"), "NotHeld")
      assert.deepStrictEqual(yield* locks.holders, ["a"])
      assert.strictEqual(yield* locks.breakLock("a", true), "Broken")
      yield* locks.acquire("c")
      assert.strictEqual(yield* locks.release("a"), "NotHeld")
      assert.deepStrictEqual(yield* locks.holders, ["c"])
    }))

  it.effect("a tie among two or four masters is a refusal, and leaves no lock", () =>
    Effect.gen(function*() {
      const all = yield* masters(4)
      const [one, two] = all
      const half = operations(yield* backendOn([one!]))
      const otherHalf = operations(yield* backendOn([two!]))
      yield* half.acquire("left")
      yield* otherHalf.acquire("right", { key: "other" })
      const pair = operations(yield* backendOn([one!, two!]))
      const tied = yield* pair.tryAcquire("late")
      assert(tied._tag === "Held")
      assert.deepStrictEqual(yield* two!.locks, ["right"])
      yield* otherHalf.acquire("left")
      const four = operations(yield* backendOn(all))
      const reply = yield* four.tryAcquire("late")
      assert(reply._tag === "Held")
      assert.strictEqual(reply.holders[0]?.ownerId, "left")
      yield* allFree(all.slice(2))
      yield* half.release("left")
      yield* until(
        "three of four are a majority",
        Effect.map(four.tryAcquire("late"), ({ _tag }) => _tag === "Acquired")
      )
    }))

  it.effect("one master works alone, and two masters work while both are up", () =>
    Effect.gen(function*() {
      const [one, two] = yield* masters(2)
      const alone = operations(yield* backendOn([one!], { namespace: "alone" }))
      const { handle } = yield* alone.acquire("a")
      assert.strictEqual(yield* alone.renewalOutcome("a", handle), "Renewed")
      assert.strictEqual(yield* alone.release("a", handle), "Released")
      const both = operations(yield* backendOn([one!, two!], { namespace: "both" }))
      const pair = yield* both.acquire("a")
      assert.strictEqual(yield* both.release("a", pair.handle), "Released")
      yield* two!.kill
      assert.isTrue((yield* reasonOf(both.tryAcquire("b"))).isRetryable)
      yield* allFree([one!])
    }))

  it.effect("the layer detects one server under two names before it votes twice", () =>
    Effect.gen(function*() {
      const all = yield* masters(2)
      const [one, two] = all
      const locks = operations(yield* Redlock.make({ nodes: [one!.url, one!.proxied, two!.url], ...patient }))
      const twice = operations(yield* Redlock.make({ nodes: [one!.url, one!.proxied], ...patient }))
      const reason = yield* reasonOf(twice.tryAcquire("a"))
      assert(reason._tag === "Misconfigured")
      assert.match(reason.detail, /are one server: each node must be a separate master/)
      // Two of these three nodes are different servers, so they are a real majority.
      yield* locks.acquire("a")
    }))

  it.effect("a ttl above maxTtl is refused", () =>
    Effect.gen(function*() {
      const all = yield* masters(1)
      const locks = operations(yield* backendOn(all, { maxTtl: "20 seconds" }))
      const reason = yield* reasonOf(locks.tryAcquire("a"))
      assert(reason._tag === "Misconfigured")
      assert.match(reason.detail, /^a ttl of 4m is more than maxTtl \(20s\)/)
      yield* locks.acquire("a", { ttl: Duration.seconds(20) })
    }))

  it.effect("a master that may evict locks does not vote", () =>
    Effect.gen(function*() {
      const evicting = yield* master("--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lru")
      const others = yield* masters(2)
      const locks = operations(yield* backendOn([evicting, ...others]))
      const { degraded } = yield* locks.acquire("a")
      yield* locks.acquire("a2", { key: "k2" })
      const reason = yield* reasonOf(operations(yield* backendOn([evicting])).tryAcquire("b", { key: "k3" }))
      assert(reason._tag === "Misconfigured", reason._tag)
      assert.match(reason.detail, /maxmemory-policy allkeys-lru/)
      assert.isTrue(degraded === undefined || degraded.includes("maxmemory"))
    }))

  it.live("a caller that does not wait gets the lock although all connections have just closed", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const locks = operations(yield* backendOn(all, slowMasters))
      const once = (ownerId: string) => locks.tryAcquire(ownerId, { willWait: false })
      const { handle } = yield* grantOnAll(all, locks, "a")
      yield* locks.release("a", handle)
      // The cut would lose a release that is still on its way to the last master.
      yield* allFree(all)
      const cut = Effect.forEach(all, ({ proxy }) => proxy.reset)
      yield* cut
      const held = granted(yield* Effect.retry(once("b"), { while: ({ reason }) => reason._tag === "TimedOut" }))
      yield* cut
      assert.deepStrictEqual(yield* locks.holders, ["b"])
      yield* locks.release("b", held.handle)
      yield* allFree(all, locks.release("b", held.handle))
      // The caller fails during an outage, and gets the lock afterwards.
      for (const { proxy } of all) yield* proxy.refuse
      assert.strictEqual((yield* reasonOf(once("c")))._tag, "Unreachable")
      for (const { proxy } of all) yield* proxy.listen
      yield* until(
        "the caller gets the lock",
        Effect.match(once("d"), { onSuccess: () => true, onFailure: () => false })
      )
      yield* locks.release("d")
      yield* allFree(all)
    }))

  it.live("an attempt that is refused over new connections leaves tombstones against its copies on the old ones", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const locks = operations(yield* backendOn(all, slowMasters))
      const { handle } = yield* grantOnAll(all, locks, "a")
      const sent = () => all.map(({ proxy }) => proxy.sent())
      for (const { proxy } of all) yield* proxy.set({ loseReplies: true })
      const before = sent()
      const attempt = yield* Effect.forkChild(
        Lock.guardIfAvailable(Effect.void, "k", slowCalls).pipe(
          Effect.provideService(LockBackend, locks.backend)
        ),
        immediately
      )
      yield* until("all were asked", () => sent().every((bytes, index) => bytes > before[index]!))
      for (const { proxy } of all) yield* Effect.andThen(proxy.heal, proxy.reset)
      assert.isTrue(Option.isNone(yield* Fiber.join(attempt)))
      const dead = Effect.promise(() => Promise.all(all.map(({ client }) => client.keys("*:t:{k}:*"))))
      yield* until("a majority has a tombstone", Effect.map(dead, (keys) => keys.flat().length >= 2))
      yield* locks.release("a", handle)
    }))

  // ioredis 6.2 does this when a server sends MOVING: pending writes go to the new server.
  it.effect("a vote does not count if the client moves to another server during it", () =>
    Effect.gen(function*() {
      const [one, two] = [yield* master(), yield* master()]
      yield* Effect.promise(() => Promise.all([one.client.ping(), two.client.ping()]))
      const locks = operations(yield* Redlock.make({ nodes: [{ client: one.client }], ...patient }))
      yield* locks.acquire("a")
      const { call, stream } = one.client
      const move = (...args: Parameters<typeof call>) => {
        const { commandQueue, condition, stream } = two.client
        Object.assign(one.client, { call, commandQueue, condition, stream })
        return one.client.call(...args)
      }
      Object.assign(one.client, { call: move })
      assert.match((yield* reasonOf(locks.tryAcquire("b"))).detail, /has reconnected; its vote does not count/)
      stream.destroy()
    }))

  it.live("a free lock is not reported as held if every token is too old, and the error states the limit", () =>
    Effect.gen(function*() {
      const distant = yield* master()
      const locks = operations(yield* backendOn([distant]))
      yield* locks.acquire("a", { key: "other" })
      yield* distant.proxy.set({ latency: 600 })
      // From this reply on, the node's clock is known with a delay too.
      yield* Effect.ignore(locks.tryAcquire("c", { key: "another" }))
      const outcome = yield* Effect.catch(locks.tryAcquire("b"), ({ reason }) => Effect.succeed(reason))
      assert("detail" in outcome, outcome._tag)
      assert.match(outcome.detail, /this limit of one second|one second, which is Redlock's fixed limit/)
    }))

  it.effect("every operation works on a master whose memory is full", () =>
    Effect.gen(function*() {
      const full = yield* master("--maxmemory-policy", "noeviction")
      const locks = operations(yield* backendOn([full]))
      yield* Effect.promise(() => full.client.config("SET", "maxmemory", "1"))
      const { handle } = yield* locks.acquire("a")
      assert.strictEqual(yield* locks.renewalOutcome("a", handle), "Renewed")
      // This release writes a tombstone.
      assert.strictEqual(yield* locks.release("a"), "Released")
      const last = yield* locks.acquire("b")
      assert.strictEqual(yield* locks.release("b", last.handle, { closedFor: ttl }), "Released")
      assert.strictEqual((yield* locks.tryAcquire("c"))._tag, "Held")
      yield* locks.acquire("a", { key: "drained" })
      assert.strictEqual(yield* locks.with({ key: "drained" }).breakLock("a", false), "Draining")
    }))

  it.effect("a node of a Redis Cluster does not vote, and the error points to the Redis layer", () =>
    Effect.gen(function*() {
      const node = yield* master("--cluster-enabled", "yes")
      const reason = yield* reasonOf(operations(yield* backendOn([node])).tryAcquire("a"))
      assert(reason._tag === "Misconfigured", reason._tag)
      assert.match(reason.detail, /is a node of a Redis Cluster.*use effect-lock\/layers\/Redis/)
      assert.notInclude(reason.detail, "new Cluster")
    }))

  it.effect("the errors for a wrong password and a missing server contain no secret", () =>
    Effect.gen(function*() {
      const secret = "canary-in-the-password"
      const locked = yield* master("--requirepass", "something else")
      const nobody = yield* closedPort
      const locks = operations(
        yield* Redlock.make({
          nodes: [locked.port, nobody].map((port) => `redis://canary-user:${secret}@127.0.0.1:${port}`),
          ...patient
        })
      )
      const outcomes = yield* Effect.all([
        Effect.flip(locks.tryAcquire("a")),
        Effect.flip(locks.release("a")),
        Effect.flip(Stream.runCollect(locks.backend.list!("")))
      ])
      for (const error of outcomes) {
        const output = `${JSON.stringify(error)}${inspect(error, { depth: 20 })}${error.stack}${error.message}`
        assert.notInclude(output, "canary")
        assert.include(error.message, `127.0.0.1:${nobody}: Unreachable`)
      }
    }))

  it.live("if all masters refuse the password, the caller fails with Unauthorized and does not retry", () =>
    Effect.gen(function*() {
      const all = yield* masters(3, "--requirepass", "something else")
      const backend = yield* Redlock.make({ nodes: all.map(({ url }) => url), ...patient, ...slowMasters })
      const error = yield* Effect.flip(withLock("k", slowCalls).pipe(Effect.provideService(LockBackend, backend)))
      assert(error._tag === "LockBackendError", error._tag)
      assert.strictEqual(error.reason._tag, "Unauthorized")
    }))

  it.effect("the documented ACL rule allows every operation", () =>
    Effect.gen(function*() {
      const page = readFileSync(path.join(import.meta.dirname, "../../../docs/backends/redlock.md"), "utf8")
      const rule = /^ACL SETUSER (.*)$/m.exec(page)?.[1] ?? ""
      const all = yield* masters(3)
      yield* Effect.forEach(
        all,
        ({ client }) => Effect.promise(() => client.call("ACL", "SETUSER", ...rule.split(" ")))
      )
      const redlock = operations(
        yield* Redlock.make({
          nodes: all.map(({ port }) => `redis://locks:secret@127.0.0.1:${port}`),
          namespace: "app",
          ...patient
        })
      )
      const { handle } = yield* redlock.acquire("a")
      assert.strictEqual((yield* redlock.tryAcquire("b"))._tag, "Held")
      assert.strictEqual(yield* redlock.renewalOutcome("a", handle), "Renewed")
      assert.deepStrictEqual(yield* redlock.holders, ["a"])
      assert.lengthOf(yield* Stream.runCollect(redlock.backend.list!("")), 1)
      assert.strictEqual(yield* redlock.breakLock("a", false), "Draining")
      assert.strictEqual(yield* redlock.renewalOutcome("a", handle), "Gone")
      assert.strictEqual(yield* redlock.release("a"), "Released")
      const other = operations(
        yield* Redlock.make({
          nodes: all.map(({ port }) => `redis://locks:secret@127.0.0.1:${port}`),
          namespace: "other",
          ...patient
        })
      )
      assert.strictEqual((yield* reasonOf(other.tryAcquire("a")))._tag, "Unauthorized")
    }))

  it.effect("the layer uses the user's clients unchanged, and leaves them open", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const clients = all.map(({ port }) => new Redis(port, { keyPrefix: "mine:" }))
      const scope = yield* Scope.make()
      const backend = yield* Scope.provide(
        Redlock.make({ nodes: clients.map((client) => ({ client })), ...patient }),
        scope
      )
      yield* operations(backend).acquire("a")
      const listed = yield* Stream.runCollect(backend.list!("k"))
      assert.deepStrictEqual(listed.map(({ holders, key }) => [key, holders[0]?.ownerId]), [["k", "a"]])
      yield* until(
        "each has it under the prefix",
        Effect.map(
          Effect.forEach(all, ({ client }) => Effect.promise(() => client.keys("mine:effect-lock:redlock:*:l:*"))),
          (found) => found.flat().length === 3
        )
      )
      yield* Scope.close(scope, Exit.void)
      for (const client of clients) {
        assert.strictEqual(yield* Effect.promise(() => client.ping()), "PONG")
        client.disconnect()
      }
    }))

  it.effect("a user's client does not vote while other code has selected another database", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const clients = yield* Effect.acquireRelease(
        Effect.sync(() => all.map(({ port }) => new Redis(port))),
        (clients) => Effect.sync(() => clients.forEach((client) => client.disconnect()))
      )
      const locks = operations(yield* Redlock.make({ nodes: clients.map((client) => ({ client })), ...patient }))
      const select = (count: number, database: number) =>
        Effect.promise(() => Promise.all(clients.slice(0, count).map((client) => client.select(database))))
      yield* select(1, 8)
      yield* locks.acquire("a")
      yield* select(2, 8)
      const reason = yield* reasonOf(locks.tryAcquire("b", { key: "other" }))
      assert.strictEqual(reason._tag, "Misconfigured")
      assert.match(reason.detail, /made for database 0.* has selected database 8.*client\.duplicate\(\)/)
      yield* select(2, 0)
      yield* locks.acquire("b", { key: "other" })
    }))

  it.live("closing the layer closes its connections", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const locks = Redlock.layer({ nodes: all.map(({ proxied }) => proxied), ...patient, ...slowMasters })
      // A master that the release does not reach before the layer closes keeps the lock for its ttl.
      const options = { ttl: "30 seconds", operationTimeout: "10 seconds" } as const
      const used = yield* Effect.succeed("used").pipe(Lock.guard("k", options), Effect.provide(locks))
      assert.strictEqual(used, "used")
      yield* until("nothing is connected", () => all.every(({ proxy }) => proxy.connections() === 0))
      yield* allFree(all)
    }))

  it.effect("tokens grow although masters restarted empty, one after the other", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const locks = operations(yield* backendOn(all))
      let last = 0n
      for (const [round, { kill, start }] of all.entries()) {
        const attempt = Effect.option(locks.tryAcquire(`round-${round}`))
        const token = tokenOf(Option.getOrThrow(yield* until("a majority answers", attempt, Option.isSome)))
        assert.isTrue(token > last, `${token} after ${last}`)
        last = token
        yield* locks.release(`round-${round}`)
        yield* Effect.andThen(kill, start)
      }
    }))

  it.effect("a stored token that is an hour ahead of the masters' clocks does not block the key", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const locks = operations(yield* backendOn(all))
      const first = yield* locks.acquire("a")
      yield* locks.release("a", first.handle)
      const far = Number(first.handle) + 3_600_000_000
      for (const { client } of all) yield* Effect.promise(() => client.set("effect-lock:redlock::f:{k}", far))
      const reply = yield* locks.acquire("b")
      assert.strictEqual(Number(reply.handle), far + 1)
      assert.strictEqual(Duration.toMillis(ttl), Duration.toMillis(reply.grantedTtl))
    }))
})
