/**
 * Wake-ups that come late, twice, from a replica or never, on real servers. A wake-up only makes a waiter try again.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Fiber, Logger } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { Redis as Driver } from "ioredis"
import { execFileSync } from "node:child_process"
import {
  isInstalled,
  operations,
  recordWakeUps,
  start,
  visitor as visit
} from "../../../support/backends/redisLocks.ts"
import { immediately } from "../../../support/immediately.ts"
import { redisBalancer } from "../../../support/servers/RedisBalancer.ts"
import { redisPair } from "../../../support/servers/RedisPair.ts"
import { inTime, until } from "../../../support/until.ts"

/** A request that timed out would make the layer reconnect, and these tests route and count connections. */
const unhurried = { wait: "5 minutes", ttl: "1 hour", operationTimeout: "5 minutes" } as const

const open = (url: string, acceptEviction = true) =>
  Effect.map(Effect.orDie(RedisLock.make({ url, acceptEviction })), operations)

/** Programs that increment a counter which only the lock protects. Each stops `rounds` grants after `isCounting`. */
const contest = (
  backends: ReadonlyArray<LockBackend["Service"]>,
  key: string,
  rounds: number,
  hold: Duration.Input,
  isCounting = () => true
) =>
  Effect.gen(function*() {
    const totals = { counter: 0, acknowledged: 0, failed: 0, overlaps: 0 }
    let inside = 0
    const increment = Effect.acquireUseRelease(
      Effect.sync(() => {
        if (++inside > 1) totals.overlaps++
        return totals.counter
      }),
      (read) =>
        Effect.andThen(
          Effect.sleep(hold),
          Effect.sync(() => {
            totals.counter = read + 1
          })
        ),
      () => Effect.sync(() => inside--)
    ).pipe(Lock.guard(key, { wait: "5 minutes" }))
    yield* Effect.forEach(backends, (backend) => {
      const iteration = Effect.match(Effect.provideService(increment, LockBackend, backend), {
        onSuccess: () => totals.acknowledged++,
        onFailure: () => totals.failed++
      })
      let counted = 0
      return Effect.repeat(iteration, { until: () => isCounting() && ++counted === rounds })
    }, { concurrency: "unbounded", discard: true }).pipe(Effect.provide(Logger.layer([])))
    return totals
  })

/** Six programs behind one address, with the connections that `isOnReplica` names on the replica. */
const contestWithReplica = (
  master: number,
  replica: number,
  key: string,
  isOnReplica: (connection: number) => boolean
) =>
  Effect.scoped(Effect.gen(function*() {
    const balancer = yield* redisBalancer((connection) => isOnReplica(connection) ? replica : master)
    const programs = yield* Effect.forEach(
      Array.from({ length: 6 }),
      () => Effect.orDie(RedisLock.make({ url: balancer.url }))
    )
    return yield* contest(programs, key, 6, "15 millis")
  }))

const subscriberConnections = [6, 7, 8, 9, 10, 11]

describe.skipIf(!isInstalled("redis-server"))("a subscription that lands on a replica", { concurrent: true }, () => {
  it.live("holders never overlap, whichever connection lands on the replica", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const [master, replica] = [pair.master(), pair.replica()]
      const ways = [
        ...subscriberConnections.map((k) => [`connection ${k}`, (connection: number) => connection === k] as const),
        ["every third", (connection: number) => connection % 3 === 2] as const
      ]
      yield* Effect.forEach(ways, ([name, isOnReplica]) =>
        Effect.gen(function*() {
          const totals = yield* inTime(name, contestWithReplica(master.port, replica.port, name, isOnReplica))
          assert.deepStrictEqual(totals, { counter: 36, acknowledged: 36, failed: 0, overlaps: 0 }, name)
        }), { concurrency: 3, discard: true })
    }))

  it.live("the layer resubscribes until it reaches the master, and the waiter is then woken", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const [master, replica] = [pair.master(), pair.replica()]
      const visitor = yield* visit(master.port)
      // The connection for messages is the second of a program.
      const balancer = yield* redisBalancer((connection) =>
        connection < 1 || connection > 3 ? master.port : replica.port
      )
      const [one, two] = [yield* open(master.url), yield* open(balancer.url)]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b")
      const isQueued = Effect.map(visitor.call("ZCARD", "lock::{k}:q"), (count) => count === 1)
      const asked = Effect.andThen(Effect.andThen(two.awaitTurn("b"), two.queue("b")), isQueued)
      yield* until("the waiter is queued", asked)
      assert.isAbove(balancer.connections(), 4)
      yield* one.release("a", handle)
      yield* inTime("the waiter is woken", two.awaitTurn("b"))
      yield* two.acquire("b")
    }))

  it.live(
    "if it always lands there, the waiter polls, the layer warns once, and it does not keep reconnecting",
    () =>
      Effect.gen(function*() {
        const pair = yield* redisPair()
        const [master, replica] = [pair.master(), pair.replica()]
        const balancer = yield* redisBalancer((connection) => connection === 0 ? master.port : replica.port)
        const logged: Array<string> = []
        const logger = Logger.make(({ message }) => void logged.push(String(message)))
        const [one, two] = [yield* open(master.url), yield* open(balancer.url)]
        const round = Effect.gen(function*() {
          const { handle } = yield* one.acquire("a")
          const waiting = yield* Lock.guard(Effect.void, "k", unhurried).pipe(
            Effect.provideService(LockBackend, two.backend),
            Effect.provide(Logger.layer([logger])),
            Effect.forkChild(immediately)
          )
          // The time is for connections that must not be opened. The warning needs several polls.
          const before = balancer.scripts()
          yield* Effect.sleep("7 seconds")
          yield* until("the waiter has polled", () => balancer.scripts() >= before + 4)
          yield* one.release("a", handle)
          yield* inTime("the caller gets the lock", Fiber.join(waiting))
        })
        yield* round
        assert.isBelow(balancer.connections(), 20)
        yield* round
        const warnings = logged.filter((line) => line.includes("fall back to polling"))
        assert.lengthOf(warnings, 1, logged.join("\n"))
        assert.match(warnings[0]!, /to another server/)
      })
  )
})

describe.skipIf(!isInstalled("redis-server"))("a failover behind one address", { concurrent: true }, () => {
  it.live("holders never overlap, no increment is lost, and wake-ups resume", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const [master, replica] = [pair.master(), pair.replica()]
      const balancer = yield* redisBalancer(() => master.port)
      const programs = yield* Effect.forEach(
        Array.from({ length: 4 }),
        () => Effect.orDie(RedisLock.make({ url: balancer.url }))
      )
      let isSwitched = false
      const running = yield* Effect.forkChild(contest(programs, "k", 60, "15 millis", () => isSwitched), immediately)
      yield* until("the processes make progress", () => balancer.messages() > 30)
      // Connections that are open stay with the old master, which follows the new one.
      yield* balancer.route(() => replica.port)
      yield* pair.switchOver
      isSwitched = true
      const before = balancer.messages()
      const totals = yield* Effect.timeoutOrElse(Fiber.join(running), {
        duration: "4 minutes",
        orElse: () => Effect.die(new Error("they do not end"))
      })
      assert.strictEqual(totals.overlaps, 0)
      assert.isAtLeast(totals.counter, totals.acknowledged)
      assert.isBelow(totals.failed, 40)
      assert.isAbove(balancer.messages() - before, 60)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("the subscriber connection", { concurrent: true }, () => {
  it.live("a silently dead subscription costs one poll, and is then replaced", () =>
    Effect.gen(function*() {
      const { open: direct, server, visitor } = yield* start()
      const balancer = yield* redisBalancer(() => server.port)
      const [one, two] = [yield* direct(), yield* open(balancer.url)]
      const isQueued = Effect.map(visitor.call("ZCARD", "lock::{k}:q"), (count) => count === 1)
      const round = Effect.gen(function*() {
        const { handle } = yield* one.acquire("a")
        const waiting = yield* Lock.guard(Effect.void, "k", unhurried).pipe(
          Effect.provideService(LockBackend, two.backend),
          Effect.provide(Logger.layer([])),
          Effect.forkChild(immediately)
        )
        yield* until("the waiter is queued", isQueued)
        const before = balancer.messages()
        yield* one.release("a", handle)
        yield* inTime("the caller gets the lock", Fiber.join(waiting))
        return balancer.messages() - before
      })
      yield* round
      yield* balancer.freeze
      const connections = balancer.connections()
      yield* round
      yield* until("the layer reconnects", () => balancer.connections() > connections)
      // The server still lists the dead subscription, so only a message shows the new one.
      yield* until("the layer is woken again", Effect.map(round, (messages) => messages === 1))
    }))

  it.live("a wake-up that arrives after its reservation has expired grants nothing", () =>
    Effect.gen(function*() {
      const { open: direct, server } = yield* start()
      const balancer = yield* redisBalancer(() => server.port)
      const [one, two] = [yield* direct(), yield* open(balancer.url)]
      const first = yield* one.acquire("a")
      yield* two.queue("b", { ttl: Duration.millis(300) })
      yield* balancer.hold
      yield* one.release("a", first.handle)
      yield* until("the reservation has expired", Effect.map(one.holder, (holder) => holder === undefined))
      const second = yield* one.acquire("c")
      yield* two.queue("b", { ttl: Duration.millis(300) })
      const called = yield* Effect.forkChild(two.awaitTurn("b"), immediately)
      yield* balancer.letGo
      yield* inTime("the message comes", Fiber.join(called))
      const reply = yield* two.tryAcquire("b", { willWait: true })
      assert.strictEqual(reply._tag, "Held")
      yield* one.release("c", second.handle)
      yield* inTime("the waiter is woken", two.awaitTurn("b"))
      yield* two.acquire("b")
    }))

  it.live("a waiter is woken when its subscription reconnects", () =>
    Effect.gen(function*() {
      const { open: direct, server, visitor } = yield* start()
      const balancer = yield* redisBalancer(() => server.port)
      const [one, two] = [yield* direct(), yield* open(balancer.url)]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b")
      const called = yield* Effect.forkChild(two.awaitTurn("b"), immediately)
      yield* visitor.call("CLIENT", "KILL", "TYPE", "pubsub")
      yield* inTime("the waiter is woken after the reconnect", Fiber.join(called))
      yield* one.release("a", handle)
      yield* until("the message came", () => balancer.messages() > 0)
      yield* two.acquire("b", { willWait: true })
    }))

  it.live("the subscription reconnects with the current password of the user's client", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("ACL", "SETUSER", "app", "on", ">one", "~*", "&*", "+@all")
      const client = yield* Effect.acquireRelease(
        Effect.sync(() => {
          const client = new Driver({ port: server.port, host: "127.0.0.1", username: "app", password: "one" })
          client.on("error", () => {})
          return client
        }),
        (client) => Effect.sync(() => client.disconnect())
      )
      const locks = operations(yield* RedisLock.make({ client }))
      yield* locks.acquire("a")
      yield* locks.queue("b")
      const listening = Effect.map(visitor.call("CLIENT", "LIST", "TYPE", "pubsub"), (list) => String(list).length > 0)
      yield* until("the layer subscribes", listening)
      yield* visitor.call("ACL", "SETUSER", "app", "resetpass", ">two")
      client.options.password = "two"
      yield* visitor.call("CLIENT", "KILL", "USER", "app")
      yield* until("the layer subscribes again", listening)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("dead waiters", { concurrent: true }, () => {
  it.live("a release skips dead waiters at once, even if another client subscribes to all channels", () =>
    Effect.gen(function*() {
      const { open: direct, server, visitor } = yield* start()
      const one = yield* direct()
      const woken = yield* recordWakeUps(server.port)
      const { handle } = yield* one.acquire("a")
      yield* Effect.scoped(Effect.gen(function*() {
        for (let index = 0; index < 5; index++) yield* (yield* direct()).queue(`gone-${index}`)
      }))
      const channels = Effect.map(visitor.call("PUBSUB", "CHANNELS", "*"), (list) => (list as Array<string>).length)
      yield* until("their subscriptions are gone", Effect.map(channels, (count) => count === 0))
      const two = yield* direct()
      yield* two.queue("b")
      yield* one.release("a", handle)
      assert.deepStrictEqual(yield* woken, ["b"])
    }))

  it.live("a release or a break skips thousands of dead waiters and wakes the first live one", () =>
    Effect.gen(function*() {
      const { open: direct, visitor } = yield* start()
      const [one, two] = [yield* direct(), yield* direct()]
      for (const free of ["release", "break"] as const) {
        const { handle } = yield* one.acquire(`a-${free}`)
        const dead = Array.from({ length: 3000 }, (_, index) => [index, `gone|20000|dead-${index}|{}`]).flat()
        yield* visitor.call("ZADD", "lock::{k}:q", ...dead)
        yield* two.queue(`b-${free}`)
        if (free === "release") yield* one.release(`a-${free}`, handle)
        else yield* one.breakLock(`a-${free}`, true)
        yield* inTime("the waiter is woken", two.awaitTurn(`b-${free}`))
        yield* two.release(`b-${free}`)
        assert.strictEqual(yield* visitor.call("ZCARD", "lock::{k}:q"), 0)
      }
    }))

  it.live("a caller that finds the lock free removes thousands of dead waiters and gets the lock", () =>
    Effect.gen(function*() {
      const { open: direct, visitor } = yield* start()
      const one = yield* direct()
      const dead = Array.from({ length: 3000 }, (_, index) => [index, `gone|20000|dead-${index}|{}`]).flat()
      yield* visitor.call("ZADD", "lock::{k}:q", ...dead)
      // One attempt spends only a small part of its budget on them.
      yield* one.acquire("a", { budget: Duration.minutes(10) })
      assert.strictEqual(yield* visitor.call("ZCARD", "lock::{k}:q"), 0)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("a lock that passes between processes", () => {
  it.live("the lease has its full ttl on the server, even if the new holder blocks its thread at once", () =>
    Effect.gen(function*() {
      const { open: direct, server, visitor } = yield* start()
      const [one, two] = [yield* direct(), yield* direct()]
      const { handle } = yield* one.acquire("a")
      // No timer and no socket of this process is served meanwhile.
      const inspectScript = `
        const socket = require("node:net").connect(${server.port}, "127.0.0.1")
        const end = Date.now() + 60_000
        let left = 0
        socket.on("data", (data) => { left = Number(/:(-?\\d+)/.exec(data)[1]) })
        setInterval(() => {
          if (left > 2000 || Date.now() > end) { console.log(left); process.exit() }
          socket.write("PTTL lock::{k}\\r\\n")
        }, 20)`
      const waiting = yield* Lock.guard(
        Effect.sync(() => Number(execFileSync(process.execPath, ["-e", inspectScript], { encoding: "utf8" }))),
        "k",
        { ttl: "10 minutes" }
      ).pipe(Effect.provideService(LockBackend, two.backend), Effect.forkChild(immediately))
      yield* until("the waiter is queued", Effect.map(visitor.call("ZCARD", "lock::{k}:q"), (count) => count === 1))
      yield* one.release("a", handle)
      const exit = yield* inTime("it ends", Fiber.await(waiting))
      if (Exit.isSuccess(exit)) assert.isAbove(exit.value, 20_000)
      else yield* until("it is released", Effect.map(one.holder, (holder) => holder === undefined))
      assert.isTrue(Exit.isSuccess(exit), "the holder lost its lease while it blocked the thread")
    }))

  it.live("the next holder is nearly always woken by a message, at a cost of three requests", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      const balancer = yield* redisBalancer(() => server.port)
      const programs = [yield* open(balancer.url), yield* open(balancer.url)]
      const isQueued = Effect.map(visitor.call("ZCARD", "lock::{k}:q"), (count) => count === 1)
      const rounds = 150
      const play = (program: (typeof programs)[number], left: number) =>
        Effect.repeat(
          Lock.guard(
            // The other process is in the queue before this one releases, so each acquisition begins with a wake-up.
            Effect.suspend(() => --remaining > 0 ? until("the other one is queued", isQueued) : Effect.void),
            "k",
            { ttl: "10 minutes" }
          ).pipe(Effect.provideService(LockBackend, program.backend)),
          { times: left - 1 }
        )
      let remaining = Infinity
      // Warms up the subscriptions and the script cache.
      yield* Effect.forEach(programs, (program) =>
        Effect.repeat(
          Lock.guard(Effect.sleep("20 millis"), "k").pipe(Effect.provideService(LockBackend, program.backend)),
          {
            times: 3
          }
        ), { concurrency: 2, discard: true })
      const before = { scripts: balancer.scripts(), messages: balancer.messages() }
      remaining = 2 * rounds
      yield* inTime(
        "all have had it",
        Effect.forEach(programs, (program) => play(program, rounds), { concurrency: 2, discard: true })
      )
      const handOvers = 2 * rounds - 1
      assert.isAtLeast(balancer.messages() - before.messages, handOvers * 0.99)
      // The first acquisition and the last release don't count.
      assert.isAtMost((balancer.scripts() - before.scripts - 2) / handOvers, 3.1)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("an attempt that the user's client sent twice", () => {
  const usersClient = (port: number) =>
    Effect.acquireRelease(
      Effect.sync(() => {
        const client = new Driver({ port, host: "127.0.0.1" })
        client.on("error", () => {})
        return client
      }),
      (client) => Effect.sync(() => client.disconnect())
    )
  const resent = Effect.gen(function*() {
    const { open: direct, server, visitor } = yield* start()
    const balancer = yield* redisBalancer(() => server.port)
    const client = yield* usersClient(balancer.port)
    // These options keep the layer from sending anything before an attempt, also after a reconnect.
    const locks = operations(yield* RedisLock.make({ client, acceptEviction: true, restartGuard: false }))
    const warm = yield* locks.acquire("warm", { key: "warm" })
    yield* locks.release("warm", warm.handle, { key: "warm" })
    return { balancer, locks, visitor, other: yield* direct() }
  })

  it.live("a first copy that arrives after the release takes no lock", () =>
    Effect.gen(function*() {
      const { balancer, locks, other, visitor } = yield* resent
      yield* balancer.holdUpOne
      const { handle, unanswered = false } = yield* locks.acquire("a")
      assert.strictEqual(balancer.heldUp(), 1)
      yield* locks.release("a", handle, { unanswered })
      assert.isAtLeast(Number(yield* visitor.call("PTTL", "lock::{k}:d:a")), 60_000)
      const before = yield* visitor.scripts
      yield* balancer.arrive
      yield* until("the late copy arrives", Effect.map(visitor.scripts, (count) => count > before))
      assert.isUndefined(yield* other.holder)
    }))

  it.live("the late copy of a refused attempt takes no lock and no queue entry", () =>
    Effect.gen(function*() {
      const { balancer, locks, other, visitor } = yield* resent
      const holder = yield* other.acquire("holder")
      yield* locks.queue("waiter")
      for (const ownerId of ["looks", "waiter"]) {
        yield* balancer.holdUpOne
        const willWait = ownerId === "waiter"
        const { _tag, unanswered = false } = yield* locks.tryAcquire(ownerId, { willWait })
        assert.strictEqual(_tag, "Held")
        yield* locks.release(ownerId, undefined, { unanswered })
        assert.isAtLeast(Number(yield* visitor.call("PTTL", `lock::{k}:d:${ownerId}`)), 60_000, ownerId)
      }
      yield* other.release("holder", holder.handle)
      const before = yield* visitor.scripts
      yield* balancer.arrive
      yield* until("the late copies arrive", Effect.map(visitor.scripts, (count) => count >= before + 2))
      assert.isUndefined(yield* other.holder)
      assert.strictEqual(yield* visitor.call("ZCARD", "lock::{k}:q"), 0)
    }))

  it.live("an attempt that was sent only once leaves no tombstone", () =>
    Effect.gen(function*() {
      const { locks, visitor } = yield* resent
      const { handle, unanswered = false } = yield* locks.acquire("a")
      yield* locks.release("a", handle, { unanswered })
      assert.deepStrictEqual((yield* visitor.keys).filter((key) => key.includes(":d:")), [])
    }))
})

describe.skipIf(!isInstalled("redis-server"))("layers on one client", () => {
  it.live("the layers share one set of event listeners, and remove it when they close", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      const client = yield* Effect.acquireRelease(
        Effect.sync(() => new Driver({ port: server.port, host: "127.0.0.1" })),
        (client) => Effect.sync(() => client.disconnect())
      )
      const events = ["ready", "close", "end", "-node", "error"]
      const listeners = () => events.map((event) => client.listenerCount(event))
      yield* Effect.promise(() => client.ping())
      const before = listeners()
      yield* Effect.scoped(Effect.gen(function*() {
        const tenants = Array.from({ length: 12 }, (_, index) => `tenant-${index}`)
        const backends = yield* Effect.forEach(tenants, (namespace) => RedisLock.make({ client, namespace }))
        for (const backend of backends) {
          yield* Effect.scoped(withLock("k")).pipe(Effect.provideService(LockBackend, backend))
        }
        assert.isTrue(listeners().every((count, index) => count <= before[index]! + 1), String(listeners()))
        // Each layer still notices a reconnect.
        yield* Effect.promise(() => client.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "no").catch(() => {}))
        for (const backend of backends) {
          yield* Effect.scoped(withLock("k")).pipe(Effect.provideService(LockBackend, backend))
        }
      }))
      assert.deepStrictEqual(listeners(), before)
    }))
})
