import { assert, describe, it } from "@effect/vitest"
import { Deferred, Duration, Effect, Fiber, Option, Scheduler } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as LockScripts from "../../../../src/backends/redis/lua/lockScripts.ts"
import { isInstalled, recordWakeUps, start, type visitor as visitorOf } from "../../../support/backends/redisLocks.ts"
import { immediately } from "../../../support/immediately.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { inTime, until } from "../../../support/until.ts"

const inLine = ({ call }: Effect.Success<ReturnType<typeof visitorOf>>, count: number) =>
  Effect.map(call("ZCARD", "lock::{k}:q"), (length) => length === count)

/** Releases the lock of `a`, and runs commands on its record in the same transaction, before a reservation can expire. */
const releaseThen = (
  { driver }: Effect.Success<ReturnType<typeof visitorOf>>,
  handle: string,
  ...commands: ReadonlyArray<readonly [name: string, ...args: Array<string>]>
) =>
  Effect.promise(async () => {
    const keys = ["", ":f", ":q", ":d:a"].map((suffix) => `lock::{k}${suffix}`)
    const transaction = driver.multi().eval(LockScripts.release.source, 4, ...keys, "a", handle, "", "", "lock::i:")
    for (const [name, ...args] of commands) transaction.call(name, "lock::{k}", ...args)
    const [released, ...replies] = (await transaction.exec())!
    assert.deepStrictEqual(released, [null, 1])
    return replies.map(([, reply]) => reply)
  })

describe.skipIf(!isInstalled("redis-server"))("the queue", () => {
  it.live("waiters in different processes are served in order of arrival, for three requests each", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const processes = yield* Effect.forEach(Array.from({ length: 6 }), () => open())
      const [first, ...others] = processes
      assert(first !== undefined)
      // The subscriptions are made at the first refusal.
      yield* first.acquire("warm", { key: "warm" })
      for (const [index, process] of others.entries()) yield* process.queue(`warm-${index}`, { key: "warm" })
      for (const [index, process] of others.entries()) {
        yield* process.release(`warm-${index}`, undefined, { key: "warm" })
      }

      let { handle } = yield* first.acquire("owner-0")
      const before = yield* visitor.scripts
      const waiters = others.map((process, index) => ({ process, ownerId: `owner-${index + 1}` }))
      for (const { ownerId, process } of waiters) yield* process.queue(ownerId)
      let holder = { process: first, ownerId: "owner-0" }
      for (const next of waiters) {
        yield* holder.process.release(holder.ownerId, handle)
        yield* inTime(`${next.ownerId} is woken`, next.process.awaitTurn(next.ownerId))
        handle = (yield* next.process.acquire(next.ownerId)).handle
        holder = next
      }
      yield* holder.process.release(holder.ownerId, handle)
      // One to queue, one to claim, one to release; the first holder's release is counted, its acquisition is not.
      assert.strictEqual((yield* visitor.scripts) - before, 3 * waiters.length + 1)
      assert.deepStrictEqual((yield* visitor.keys).filter((key) => key.endsWith(":q")), [])
    }))

  it.live("callers of one process share one grant by hand-over, each with its own token", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const { backend } = yield* open()
      const on = Effect.provideService(LockBackend, backend)
      yield* Lock.guard(Effect.void, "warm").pipe(on)
      const before = yield* visitor.scripts
      const tokens: Array<bigint> = []
      const caller = Effect.flatMap(
        withLock("k", { ttl: "1 hour", handOver: "15 minutes" }),
        (lease) =>
          Effect.sync(() => {
            tokens.push(Option.getOrThrow(lease.fencingToken))
          })
      )
      yield* Effect.forEach(Array.from({ length: 40 }), () => Effect.scoped(caller), { concurrency: "unbounded" }).pipe(
        on
      )
      assert.deepStrictEqual(tokens, tokens.map((_, index) => tokens[0]! + BigInt(index)))
      assert.strictEqual((yield* visitor.scripts) - before, 2)
      // The next grant's token is beyond all that this one came with.
      const next = yield* Effect.scoped(withLock("k")).pipe(on)
      assert.isAtLeast(Number(Option.getOrThrow(next.fencingToken) - tokens[0]!), 64)
    }))

  it.live("loops with awaitRelease: false use hand-overs and still exclude other processes", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const processes = yield* Effect.forEach(Array.from({ length: 3 }), () => open())
      const tokens: Array<bigint> = []
      let counter = 0
      const increment = Effect.scoped(Effect.gen(function*() {
        const { fencingToken } = yield* withLock("k", { awaitRelease: false })
        const valueRead = counter
        yield* Effect.yieldNow
        counter = valueRead + 1
        tokens.push(Option.getOrThrow(fencingToken))
      }))
      const loop = ({ backend }: (typeof processes)[number]) =>
        Effect.provideService(Effect.forEach(Array.from({ length: 300 }), () => increment), LockBackend, backend)
      yield* Effect.forEach(processes, loop, { concurrency: "unbounded" })
      const before = yield* visitor.scripts
      yield* loop(processes[0]!)
      assert.isBelow((yield* visitor.scripts) - before, 300)
      assert.strictEqual(counter, 1200)
      for (let i = 1; i < tokens.length; i++) assert.isTrue(tokens[i]! > tokens[i - 1]!)
    }))

  it.live("a caller that does not wait can't pass the queue, even after the holder has died", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      yield* one.acquire("dead")
      yield* two.queue("waiter")
      yield* visitor.call("PEXPIRE", "lock::{k}", 1)
      yield* until("the lease has ended", Effect.map(one.holder, (holder) => holder === undefined))
      const reply = yield* one.tryAcquire("hasty")
      assert.strictEqual(reply._tag, "Held")
      yield* inTime("the waiter is woken", two.awaitTurn("waiter"))
      yield* two.acquire("waiter")
    }))

  it.live("a release reserves the lock for the first waiter for two seconds, and then the next waiter gets it", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two, three] = [yield* open(), yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("sleeper")
      yield* three.queue("b")
      const [record, pttl] = yield* releaseThen(visitor, handle, ["GET"], ["PTTL"])
      assert.strictEqual(String(record).split("|")[1], "sleeper")
      assert.isAbove(Number(pttl), 0)
      assert.isAtMost(Number(pttl), 2000)
      yield* until("the reservation has expired", Effect.map(one.holder, (holder) => holder === undefined))
      yield* three.acquire("b")
      // The first waiter has missed its turn, and queues again.
      yield* two.queue("sleeper")
    }))

  it.live("a reservation lasts no longer than the waiter's ttl", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b", { ttl: Duration.millis(500) })
      yield* one.release("a", handle)
      assert.isAtMost(Number(yield* visitor.call("PTTL", "lock::{k}")), 500)
    }))

  it.live("a claim sets the whole ttl and the metadata, and keeps the token", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b")
      yield* releaseThen(visitor, handle, ["PEXPIRE", "120000"])
      const [, , token] = String(yield* visitor.call("GET", "lock::{k}")).split("|")
      const claim = yield* two.acquire("b", { metadata: { job: "x" }, ttl: Duration.minutes(20) })
      assert.strictEqual(claim.handle, token)
      assert.isAbove(Number(yield* visitor.call("PTTL", "lock::{k}")), 900_000)
      const [holder] = yield* two.backend.inspect({ key: "k", budget: Duration.minutes(1) })
      assert.deepStrictEqual(holder?.metadata, { job: "x" })
    }))

  it.live("a reservation that its waiter does not claim expires", () =>
    Effect.gen(function*() {
      const { open } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b", { ttl: Duration.millis(300) })
      yield* one.release("a", handle)
      yield* inTime("the waiter is woken", two.awaitTurn("b"))
      yield* until("it has ended", Effect.map(one.holder, (holder) => holder === undefined))
      yield* one.acquire("c")
    }))

  it.live("passing the lock to another process takes two requests, and the lease has its whole ttl at once", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const processes = yield* Effect.forEach(Array.from({ length: 4 }), () => open())
      const [first, last] = [yield* Deferred.make<void>(), yield* Deferred.make<void>()]
      const isLastIn = yield* Deferred.make<void>()
      const lastBody = Effect.andThen(Deferred.succeed(isLastIn, undefined), Deferred.await(last))
      const bodies = [Deferred.await(first), Effect.void, Effect.void, lastBody]
      const fibers = yield* Effect.forEach(processes, (process, index) =>
        Effect.gen(function*() {
          const fiber = yield* Lock.guard(bodies[index]!, "k", { ttl: "10 minutes" }).pipe(
            Effect.provideService(LockBackend, process.backend),
            Effect.forkChild(immediately)
          )
          yield* until("the lock is held", Effect.map(process.holder, (holder) => holder !== undefined))
          yield* until("the waiter is queued", inLine(visitor, index))
          return fiber
        }))
      const before = yield* visitor.scripts
      yield* Deferred.succeed(first, undefined)
      yield* inTime("the last one has it", Deferred.await(isLastIn))
      // Three releases and one attempt by each woken waiter. The first release is sent twice, to load its script.
      const requests = (yield* visitor.scripts) - before
      assert.isAtMost(requests, 3 + 3 + 1)
      assert.isAbove(Number(yield* visitor.call("PTTL", "lock::{k}")), 15_000)
      yield* Deferred.succeed(last, undefined)
      yield* inTime("all have had it", Effect.forEach(fibers, Fiber.join))
    }))

  it.live("a release skips the waiters of closed processes at once", () =>
    Effect.gen(function*() {
      const { open, server, visitor } = yield* start()
      const woken = yield* recordWakeUps(server.port)
      const one = yield* open()
      const last = yield* open()
      const { handle } = yield* one.acquire("a")
      yield* Effect.scoped(Effect.gen(function*() {
        for (let index = 0; index < 5; index++) yield* (yield* open()).queue(`gone-${index}`)
      }))
      yield* last.queue("b")
      const channels = Effect.map(visitor.call("PUBSUB", "CHANNELS", "*"), (list) => (list as Array<string>).length)
      yield* until("the server has seen their sockets close", Effect.map(channels, (count) => count === 1))
      yield* one.release("a", handle)
      assert.deepStrictEqual(yield* woken, ["b"])
    }))

  it.live("each subscribed waiter that never claims the lock delays the next by one reservation", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const one = yield* open()
      const { handle } = yield* one.acquire("a")
      const silent = ["silent-1", "silent-2", "silent-3"]
      for (const ownerId of silent) yield* (yield* open()).queue(ownerId, { ttl: Duration.millis(400) })
      const alive = yield* open()
      const waiting = yield* withLock("k", { wait: "5 minutes" }).pipe(
        Effect.scoped,
        Effect.provideService(LockBackend, alive.backend),
        Effect.forkChild(immediately)
      )
      yield* until("it is queued", Effect.map(visitor.call("ZCARD", "lock::{k}:q"), (count) => count === 4))
      const before = BigInt(handle)
      yield* one.release("a", handle)
      yield* inTime("the live waiter is served", Fiber.join(waiting))
      // Each silent waiter was woken once, and none is left in the queue.
      assert.isTrue(BigInt(String(yield* visitor.call("GET", "lock::{k}:f"))) > before)
      assert.strictEqual(yield* visitor.call("ZCARD", "lock::{k}:q"), 0)
      assert.isUndefined(yield* one.holder)
    }))

  it.live("the layer declines a wake-up for a waiter that has left, which frees the lock at once", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b")
      // As if the waiter's release had been lost: its entry is in the queue, but it no longer waits.
      const [member] = (yield* visitor.call("ZRANGE", "lock::{k}:q", 0, -1)) as Array<string>
      yield* two.release("b")
      yield* visitor.call("ZADD", "lock::{k}:q", 1, String(member))
      yield* one.release("a", handle)
      yield* until("it is given back", Effect.map(one.holder, (holder) => holder === undefined))
      const remainingKeys = yield* visitor.keys
      assert.notInclude(remainingKeys, "lock::{k}")
    }))

  it.live("a late wake-up does not free a lock that was claimed meanwhile", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b")
      const [channel] = (yield* visitor.call("PUBSUB", "CHANNELS", "*")) as Array<string>
      yield* one.release("a", handle)
      const claim = yield* two.acquire("b", { willWait: true })
      const before = yield* visitor.scripts
      yield* visitor.call("PUBLISH", String(channel), `b|${claim.handle}|lock::{k}`)
      yield* until("it is declined", Effect.map(visitor.scripts, (count) => count > before))
      assert.strictEqual((yield* two.renew("b", claim.handle))._tag, "Renewed")
    }))

  it.live("a waiter that leaves after the holder has died wakes the next one", () =>
    Effect.gen(function*() {
      const { open, server, visitor } = yield* start()
      const woken = yield* recordWakeUps(server.port)
      const [one, two, three] = [yield* open(), yield* open(), yield* open()]
      yield* one.acquire("dead")
      yield* two.queue("b")
      yield* three.queue("c")
      yield* visitor.call("PEXPIRE", "lock::{k}", 1)
      yield* until("the lease has ended", Effect.map(one.holder, (holder) => holder === undefined))
      assert.strictEqual(yield* two.release("b"), "NotHeld")
      assert.deepStrictEqual(yield* woken, ["c"])
    }))

  it.live("a waiter that tries again keeps its position", () =>
    Effect.gen(function*() {
      const { open, server } = yield* start()
      const woken = yield* recordWakeUps(server.port)
      const [one, two, three] = [yield* open(), yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b")
      yield* three.queue("c")
      yield* two.queue("b")
      yield* one.release("a", handle)
      assert.deepStrictEqual(yield* woken, ["b"])
    }))

  it.live("a lost wake-up costs one poll", () =>
    Effect.gen(function*() {
      const { open, server, visitor } = yield* start()
      const proxy = yield* faultProxy(server.port)
      const one = yield* open()
      const two = yield* open({ url: `redis://127.0.0.1:${proxy.port}` })
      yield* one.acquire("a", { key: "warm" })
      yield* two.queue("b", { key: "warm" })
      yield* two.release("b", undefined, { key: "warm" })
      const { handle } = yield* one.acquire("a")
      const waiting = yield* withLock("k", { wait: "5 minutes" }).pipe(
        Effect.scoped,
        Effect.provideService(LockBackend, two.backend),
        Effect.forkChild(immediately)
      )
      yield* until("it is queued", Effect.map(visitor.call("ZCARD", "lock::{k}:q"), (count) => count === 1))
      yield* proxy.set({ loseReplies: true })
      yield* one.release("a", handle)
      yield* proxy.heal
      yield* inTime("the waiter is served", Fiber.join(waiting))
    }))

  it.live("a waiter is woken as soon as its lost subscription is back", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      yield* one.acquire("a")
      yield* two.queue("b")
      const wakeUp = yield* Effect.forkChild(two.awaitTurn("b"), immediately)
      yield* visitor.call("CLIENT", "KILL", "TYPE", "pubsub")
      yield* inTime("awaitTurn ends", Fiber.join(wakeUp))
      yield* two.queue("b")
      const { handle } = yield* one.acquire("a")
      yield* one.release("a", handle)
      yield* inTime("the waiter is woken over the new connection", two.awaitTurn("b"))
      yield* two.acquire("b")
    }))

  it.live("a break with now wakes the first waiter", () =>
    Effect.gen(function*() {
      const { open } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      yield* one.acquire("a")
      yield* two.queue("b")
      assert.strictEqual(yield* one.breakLock("a", true), "Broken")
      yield* inTime("the waiter is woken", two.awaitTurn("b"))
      yield* two.acquire("b")
    }))
})

describe.skipIf(!isInstalled("redis-server"))("a subscription", () => {
  it.live("the layer subscribes at the first refusal, once for all keys and waiters", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      const channels = Effect.map(visitor.call("PUBSUB", "CHANNELS", "*"), (list) => (list as Array<string>).length)
      for (let key = 0; key < 10; key++) yield* one.acquire("a", { key: `key-${key}`, willWait: true })
      assert.strictEqual(yield* channels, 0)
      yield* Effect.forEach(
        Array.from({ length: 30 }),
        (_, index) => two.queue(`b-${index}`, { key: `key-${index % 10}` }),
        { concurrency: "unbounded" }
      )
      assert.strictEqual(yield* channels, 1)
      const list = String(yield* visitor.call("CLIENT", "LIST", "TYPE", "pubsub"))
      assert.lengthOf(list.trim().split("\n"), 1)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("an interrupted waiter", () => {
  it.live("an interruption at any point leaves no lock and no queue entry", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* start()
      const [one, two] = [yield* open(), yield* open()]
      for (let position = 1; position <= 60; position++) {
        const key = `key-${position}`
        const holder = yield* one.acquire("a", { key })
        let target: Fiber.Fiber<unknown, unknown> | undefined
        let operations = 0
        const scheduler = yield* Scheduler.Scheduler
        const interrupting: Scheduler.Scheduler = {
          executionMode: scheduler.executionMode,
          makeDispatcher: () => scheduler.makeDispatcher(),
          shouldYield: (fiber) => {
            if (fiber === target && ++operations === 8 * position) fiber.interruptUnsafe()
            return scheduler.shouldYield(fiber)
          }
        }
        const waiting = yield* Effect.withFiber((fiber) => {
          target = fiber
          return Effect.scoped(withLock(key, { metadata: { position: String(position) } })).pipe(
            Effect.provideService(LockBackend, two.backend),
            Effect.provideService(Scheduler.Scheduler, interrupting)
          )
        }).pipe(Effect.forkChild(immediately))
        // Some are interrupted while they are being woken.
        if (position % 3 === 0) yield* one.release("a", holder.handle, { key })
        if (position % 2 === 0) yield* Effect.sleep(position % 7)
        yield* inTime("the interrupted waiter ends", Fiber.interrupt(waiting))
        yield* one.release("a", holder.handle, { key })
      }
      const remainingKeys = Effect.map(visitor.keys, (keys) => keys.filter((key) => !key.endsWith(":f")))
      yield* until("nothing is left", Effect.map(remainingKeys, (keys) => keys.length === 0))
    }))
})
