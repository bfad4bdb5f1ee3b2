/**
 * Parts on a real server. These tests cover what the laws can't: the keys, the queue and the number of commands.
 */
import { afterAll, assert, beforeAll, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Fiber, Option, Schedule, Scope } from "effect"
import { LockBackend, Permits } from "effect-lock"
import * as LockScripts from "../../../src/backends/redis/lua/lockScripts.ts"
import { releasePart } from "../../../src/backends/redis/lua/partScripts.ts"
import { maxInspected, reader } from "../../../src/internal/common/contract/parts.ts"
import { failureOf, refused, tokenOf } from "../../support/backends/operations.ts"
import { budget, isInstalled, start } from "../../support/backends/redisLocks.ts"
import { inTime, until } from "../../support/until.ts"

const record = "lock::{k}"
const queue = `${record}:q`
const of = (permits: number, limit: number) => ({ part: { permits, limit } })
const reading = { part: reader }
const waits = { willWait: true }

describe.skipIf(!isInstalled("redis-server"))("parts on Redis", () => {
  const scope = Scope.makeUnsafe()
  let started: Effect.Success<ReturnType<typeof start>>
  beforeAll(async () => {
    started = await Effect.runPromise(Scope.provide(start("--maxmemory-policy", "noeviction"), scope))
  })
  afterAll(() => Effect.runPromise(Scope.close(scope, Exit.void)))

  /** An empty server, and two backends on it. */
  const fresh = Effect.gen(function*() {
    const { open, visitor } = started
    const { call } = visitor
    yield* call("FLUSHALL")
    const value = Effect.map(call("GET", record), String)
    const set = Effect.map(value, (text) => `${record}:s:${text.split("|")[3]}`)
    /** Counts the commands that the server runs during `effect`. */
    const commandsOf = <A, E>(effect: Effect.Effect<A, E>) =>
      Effect.gen(function*() {
        yield* call("CONFIG", "RESETSTAT")
        yield* effect
        const counts = [...String(yield* call("INFO", "commandstats")).matchAll(/cmdstat_(\w+):calls=(\d+)/g)]
        return Object.fromEntries(counts.map(([, name, calls]) => [name!, Number(calls)]))
      })
    /** Adds `count` readers whose leases expire at `end`. The lock must have a reader already. */
    const addReaders = (count: number, end: number) =>
      Effect.gen(function*() {
        const [text, key] = [yield* value, yield* set]
        const owners = Array.from({ length: count }, (_, index) => `${end}-${index}`)
        yield* call("ZADD", key, ...owners.flatMap((owner) => [end, `1|${reader.limit}|${owner}`]))
        yield* call(
          "MSET",
          ...owners.flatMap((owner) => [`${key}:${owner}`, `1|${owner}|1|1|h|1 of ${reader.limit} {}`])
        )
        yield* call("SET", record, text.replace(/"(\d+) of/, (_, sum) => `"${Number(sum) + count} of`), "KEEPTTL")
      })
    return { one: yield* open(), two: yield* open(), visitor, call, value, set, commandsOf, addReaders }
  })

  it.live("parts use the documented keys, and leave only the token counter", () =>
    Effect.gen(function*() {
      const { call, one, value, visitor } = yield* fresh
      const first = yield* one.acquire("a", { ...of(2, 10), metadata: { who: "a" } })
      const second = yield* one.acquire("b|c", of(1, 9))
      const set = `${record}:s:${first.handle}`
      assert.strictEqual(yield* value, `1|%shared|${second.handle}|${first.handle}|s|{"permits":"1 of 9, 2 of 10"}`)
      assert.deepStrictEqual(yield* visitor.keys, [record, `${record}:f`, set, `${set}:a`, `${set}:b%7Cc`])
      assert.sameMembers((yield* call("ZRANGE", set, 0, -1)) as Array<string>, ["2|10|a", "1|9|b%7Cc"])
      assert.match(String(yield* call("GET", `${set}:a`)), /^1\|a\|\d+\|\d+\|h\|2 of 10 \{"who":"a"\}$/)
      for (const key of yield* visitor.keys) assert.isAbove(Number(yield* call("PTTL", key)), 0, key)
      yield* one.release("a", undefined, of(2, 10))
      yield* one.release("b|c", undefined, of(1, 9))
      assert.deepStrictEqual(yield* visitor.keys, [`${record}:f`])
    }))

  it.live("the keys of dead holders expire without any further request", () =>
    Effect.gen(function*() {
      const { one, visitor } = yield* fresh
      for (const owner of ["a", "b"]) yield* one.acquire(owner, { ...reading, ttl: Duration.millis(100) })
      yield* until("only the last token is left", Effect.map(visitor.keys, (keys) => keys.join() === `${record}:f`))
    }))

  it.live("a permit costs two requests, and three if it passes to another process", () =>
    Effect.gen(function*() {
      const { commandsOf, one, two } = yield* fresh
      // It never polls.
      const permits = Permits.make("k", 1, { ttl: "1 hour", schedule: Schedule.spaced("1 hour") })
      const take = Effect.provideService(permits.withPermit(Effect.void), LockBackend, two.backend)
      const passOn = Effect.gen(function*() {
        yield* one.acquire("a", of(1, 1))
        const waiter = yield* Effect.forkChild(take)
        yield* until("it waits", Effect.map(started.visitor.call("ZCARD", queue), (size) => size === 1))
        yield* one.release("a", undefined, of(1, 1))
        yield* inTime("its turn comes", Fiber.join(waiter))
      })
      // The first time it subscribes, and the server learns the scripts.
      yield* passOn
      assert.strictEqual((yield* commandsOf(take)).evalsha, 2)
      assert.strictEqual((yield* commandsOf(passOn)).evalsha, 2 + 3)
    }))

  it.live("a reader costs the same commands beside 10,000 readers as beside one, and inspect returns 1,000", () =>
    Effect.gen(function*() {
      const { addReaders, commandsOf, one } = yield* fresh
      yield* one.acquire("first", { ...reading, ttl: Duration.hours(1) })
      const visit = Effect.gen(function*() {
        const { handle } = yield* one.acquire("a", reading)
        assert.strictEqual((yield* one.renew("a", handle, reading))._tag, "Renewed")
        assert.strictEqual(yield* one.release("a", undefined, reading), "Released")
      })
      yield* visit
      const few = yield* commandsOf(visit)
      yield* addReaders(10_000, Date.now() + 3_000_000)
      assert.deepStrictEqual(yield* commandsOf(visit), few)
      assert.lengthOf(yield* one.backend.inspect({ key: "k", budget }), maxInspected)
    }))

  it.live("one script removes 500 expired parts, and a waiting writer gets the lock after the last", () =>
    Effect.gen(function*() {
      const { addReaders, call, one, set, two, visitor } = yield* fresh
      yield* one.acquire("a", reading)
      yield* one.acquire("b", reading)
      yield* two.queue("writer")
      yield* addReaders(3 * LockScripts.maxSkipped + 1, 1)
      const [key, before] = [yield* set, yield* visitor.scripts]
      yield* one.release("a", undefined, reading)
      yield* until("only one is left", Effect.map(call("ZCARD", key), (size) => size === 1))
      assert.isAtLeast((yield* visitor.scripts) - before, 4)
      yield* one.release("b", undefined, reading)
      yield* inTime("the writer is woken", two.awaitTurn("writer"))
      yield* two.acquire("writer", waits)
      assert.deepStrictEqual(yield* visitor.keys, [record, `${record}:f`])
    }))

  it.live("an owner id that returns before its expired part was removed counts once", () =>
    Effect.gen(function*() {
      const { addReaders, call, one, set, value } = yield* fresh
      yield* one.acquire("a", reading)
      yield* one.acquire("again", reading)
      yield* addReaders(LockScripts.maxSkipped, 1)
      yield* call("ZADD", yield* set, 2, `1|${reader.limit}|again`)
      yield* call("DEL", `${yield* set}:again`)
      yield* one.acquire("again", reading)
      assert.include(yield* value, `"2 of ${reader.limit}"`)
    }))

  for (const [what, free] of [["a break", "break"], ["a release", "release"], ["a claim", "claim"]] as const) {
    it.live(`${what} wakes a waiter that is behind more dead waiters than one script skips`, () =>
      Effect.gen(function*() {
        const { call, one, two } = yield* fresh
        yield* one.acquire("a", free === "claim" ? {} : of(2, 2))
        if (free === "claim") yield* one.queue("first", of(1, 2))
        yield* two.queue("last", of(1, 2))
        if (free === "claim") yield* one.release("a")
        const dead = Array.from({ length: 2 * LockScripts.maxSkipped + 1 }, (_, i) => [i, `gone|9000|d${i}|1 of 2 {}`])
        yield* call("ZADD", queue, ...dead.flat())
        if (free === "claim") yield* one.acquire("first", { ...of(1, 2), ...waits })
        else yield* free === "break" ? one.breakLock("a", true) : one.release("a", undefined, of(2, 2))
        yield* inTime("the last one is woken", two.awaitTurn("last"))
      }))
  }

  it.live("a refusal reports the last token and the longest lease, and a caller for a part retries after the shortest", () =>
    Effect.gen(function*() {
      const { one, two } = yield* fresh
      yield* one.acquire("long", { ...of(1, 3), ttl: Duration.hours(2) })
      yield* one.acquire("short", { ...of(1, 3), ttl: Duration.hours(1) })
      const last = yield* one.acquire("gone", { ...of(1, 3), ttl: Duration.hours(3) })
      yield* one.release("gone", undefined, of(1, 3))
      for (const [wanted, hours] of [[{}, 2], [of(2, 3), 1]] as const) {
        const { holders: [holder], retryAfter } = refused(yield* two.tryAcquire("b", wanted))
        assert.deepInclude(holder, { ownerId: "%shared", metadata: { permits: "2 of 3" } })
        assert.strictEqual(Option.getOrThrow(holder!.fencingToken), tokenOf(last))
        assert.strictEqual(Math.round(Duration.toHours(Option.getOrThrow(holder!.remaining))), 2)
        assert.strictEqual(Math.round(Duration.toHours(Option.getOrThrow(retryAfter))), hours)
      }
    }))

  it.live("a plain caller that finds the record gone wakes the first waiter for a part, whose claim wakes the next", () =>
    Effect.gen(function*() {
      const { call, one, two } = yield* fresh
      yield* one.acquire("a", of(2, 2))
      for (const owner of ["b", "c"]) yield* two.queue(owner, of(1, 2))
      yield* call("DEL", record)
      const { holders } = refused(yield* one.tryAcquire("plain"))
      assert.deepInclude(holders[0], { ownerId: "b", ...of(1, 2) })
      for (const owner of ["b", "c"]) {
        yield* inTime(`${owner} is woken`, two.awaitTurn(owner))
        yield* two.acquire(owner, { ...of(1, 2), ...waits })
      }
      refused(yield* one.tryAcquire("d", of(1, 2)))
    }))

  it.live("a plain caller that gives up lets in the readers behind it", () =>
    Effect.gen(function*() {
      const { one, two } = yield* fresh
      yield* one.acquire("a", reading)
      yield* one.queue("writer")
      yield* two.queue("b", reading)
      yield* one.release("writer")
      yield* inTime("the reader is woken", two.awaitTurn("b"))
    }))

  it.live("a waiter of a released version claims the lock by a renewal after the last part is released", () =>
    Effect.gen(function*() {
      const { call, one, two, value } = yield* fresh
      yield* one.acquire("a", reading)
      yield* two.queue("old")
      // It lasts for the test, however slow the machine is.
      const released = yield* Effect.promise(() =>
        started.visitor.driver.multi()
          .eval(releasePart.source, 4, record, `${record}:f`, queue, `${record}:d:a`, "a", "", "", "", "lock::i:")
          .pexpire(record, 60_000)
          .exec()
      )
      assert.deepStrictEqual(released, [[null, 1], [null, 1]])
      const [, owner, token, , state] = (yield* value).split("|")
      assert.deepStrictEqual([owner, state], ["old", "w"])
      assert.strictEqual((yield* two.renew("old", token!))._tag, "Renewed")
      refused(yield* one.tryAcquire("b", reading))
      assert.strictEqual(
        yield* call("GET", `${record}:f`),
        String(BigInt(token!) + BigInt(LockScripts.lastTokenOffset))
      )
    }))

  it.live("if the record is deleted, its parts no longer count and their renewals return Lost", () =>
    Effect.gen(function*() {
      const { call, one } = yield* fresh
      const { handle } = yield* one.acquire("a", of(1, 2))
      yield* call("DEL", record)
      yield* one.acquire("b", of(2, 2))
      assert.deepStrictEqual(yield* one.renew("a", handle, of(1, 2)), { _tag: "Lost", reason: "Gone" })
      assert.strictEqual(yield* one.release("a", undefined, of(1, 2)), "NotHeld")
      refused(yield* one.tryAcquire("c", of(1, 2)))
    }))

  it.live("the layer declines a part that was reserved for a waiter that has left", () =>
    Effect.gen(function*() {
      const { call, commandsOf, one, two, value } = yield* fresh
      yield* one.acquire("stays", of(1, 2))
      yield* one.acquire("a", of(1, 2))
      yield* two.queue("b", of(1, 2))
      const [member, arrival] = (yield* call("ZRANGE", queue, 0, 0, "WITHSCORES")) as [string, string]
      // As if its release had been lost.
      yield* two.release("b", undefined, of(1, 2))
      yield* call("ZADD", queue, arrival, member)
      // Only a script changes the sums. The expiry of the two-second reservation does not.
      const isFree = Effect.map(value, (text) => text.includes(`"1 of 2"`))
      const { publish } = yield* commandsOf(
        Effect.andThen(one.release("a", undefined, of(1, 2)), until("it is free", isFree))
      )
      assert.strictEqual(publish, 1)
    }))

  it.live("a holder's duplicate queue entry leaves its part unchanged", () =>
    Effect.gen(function*() {
      const { call, one, two } = yield* fresh
      yield* one.acquire("a", of(3, 3))
      yield* two.queue("b", of(1, 3))
      const [member, arrival] = (yield* call("ZRANGE", queue, 0, 0, "WITHSCORES")) as [string, string]
      yield* one.release("a", undefined, of(3, 3))
      const { handle } = yield* two.acquire("b", { ...of(1, 3), ...waits })
      yield* call("ZADD", queue, arrival, member)
      yield* one.acquire("c", of(1, 3))
      assert.strictEqual((yield* two.renew("b", handle, of(1, 3)))._tag, "Renewed")
    }))

  it.live("if the set of parts is deleted, no part is granted or renewed, so the record expires", () =>
    Effect.gen(function*() {
      const { call, one, set } = yield* fresh
      const { handle } = yield* one.acquire("a", of(1, 5))
      yield* call("DEL", yield* set)
      refused(yield* one.tryAcquire("b", of(1, 5)))
      assert.deepStrictEqual(yield* one.renew("a", handle, of(1, 5)), { _tag: "Lost", reason: "Gone" })
      assert.strictEqual(yield* one.holder, "%shared")
      assert.isAbove(Number(yield* call("PTTL", record)), 0)
    }))

  const damages: Readonly<Record<string, (set: string) => ReadonlyArray<ReadonlyArray<string | number>>>> = {
    "the record is other data": () => [["SET", record, "x"]],
    "the record has no sums": () => [["SET", record, "1|%shared|2|1|s|{}"]],
    "the set is a string": (set) => [["SET", set, "x"]],
    "a member of the set is other data": (set) => [["ZADD", set, 1, "x"]],
    "the part is other data": (set) => [["SET", `${set}:a`, "x"]],
    "the part is a list": (set) => [["DEL", `${set}:a`], ["RPUSH", `${set}:a`, "x"]],
    "the queue is a string": () => [["SET", queue, "x"]]
  }
  for (const [damage, commands] of Object.entries(damages)) {
    it.live(`calls fail with Misconfigured if ${damage}`, () =>
      Effect.gen(function*() {
        const { call, one, set } = yield* fresh
        yield* one.acquire("a", of(1, 5))
        for (const [name, ...args] of commands(yield* set)) yield* call(String(name), ...args)
        for (const verb of [
          Effect.asVoid(one.tryAcquire("a", of(1, 5))),
          Effect.asVoid(one.release("a", undefined, of(1, 5)))
        ]) {
          const { message, reason } = yield* failureOf(verb)
          assert.strictEqual(reason._tag, "Misconfigured", message)
          assert.include(message, "holds other data")
        }
      }))
  }

  it.live("every operation on parts works on a server whose memory is full", () =>
    Effect.gen(function*() {
      const { call, one, two } = yield* fresh
      // A full server may refuse a subscription.
      yield* one.acquire("holder")
      yield* two.queue("subscriber")
      yield* call("FLUSHALL")
      yield* Effect.acquireRelease(call("CONFIG", "SET", "maxmemory", 1), () => call("CONFIG", "SET", "maxmemory", 0))
      const { handle } = yield* one.acquire("a", of(1, 2))
      yield* one.acquire("b", of(1, 2))
      assert.strictEqual((yield* one.renew("a", handle, of(1, 2)))._tag, "Renewed")
      yield* two.queue("c", of(1, 2))
      assert.strictEqual(yield* one.breakLock("b", false), "Draining")
      assert.strictEqual(yield* one.release("a", undefined, { ...of(1, 2), unanswered: true }), "Released")
      yield* inTime("the waiter is woken", two.awaitTurn("c"))
      yield* two.acquire("c", { ...of(1, 2), ...waits })
      assert.strictEqual(yield* one.breakLock("b", true), "Broken")
    }))
})
