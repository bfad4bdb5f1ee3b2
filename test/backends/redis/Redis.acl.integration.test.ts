import { assert, describe, it, vi } from "@effect/vitest"
import { Effect, Result, Stream } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { failureOf, type Operations } from "../../support/backends/operations.ts"
import { isInstalled, start, visitor as visitorOf } from "../../support/backends/redisLocks.ts"
import { logged } from "../../support/logged.ts"
import { inTime } from "../../support/until.ts"

const page = readFileSync(path.join(import.meta.dirname, "../../../docs/backends/redis.md"), "utf8")
// The rule as it stands in the documentation.
const documented = /^ACL SETUSER locks (.*)$/m.exec(page)?.[1] ?? ""
const rule = documented.split(" ").filter((word) => !word.startsWith(">"))

const ofQueues = ["+zcard", "+zrange", "+pubsub|numsub"]

const prepare = (words: ReadonlyArray<string>) =>
  Effect.gen(function*() {
    const { open, server, visitor } = yield* start()
    yield* visitor.call("ACL", "SETUSER", "locks", "reset", ">secret", ...words)
    const user = yield* visitorOf(server.port, { username: "locks", password: "secret" })
    return {
      visitor,
      user,
      open: (namespace = "app", username = "locks", alsoLock?: string) =>
        open({ url: `redis://${username}:secret@127.0.0.1:${server.port}`, namespace, alsoLock })
    }
  })

/** Uses every operation on plain locks. */
const everything = (one: Operations, two: Operations) =>
  Effect.gen(function*() {
    const { handle } = yield* one.acquire("a", { willWait: true })
    yield* one.renew("a", handle)
    yield* two.queue("b")
    yield* one.queue("c")
    assert.strictEqual(yield* one.release("c"), "NotHeld")
    yield* one.holder
    assert(one.backend.list !== undefined)
    assert.lengthOf(yield* Stream.runCollect(one.backend.list("")), 1)
    yield* one.release("a", handle)
    yield* inTime("the waiter is woken", two.awaitTurn("b"))
    const next = yield* two.acquire("b", { willWait: true })
    assert.strictEqual(yield* one.breakLock("b", false), "Draining")
    assert.strictEqual(yield* two.release("b", next.handle, { unanswered: true }), "Released")
    const [holder, waiter] = [one.with({ key: "rests" }), two.with({ key: "rests" })]
    const resting = yield* holder.acquire("d")
    yield* waiter.queue("e")
    assert.strictEqual(yield* holder.release("d", resting.handle, { closedFor: "1 hour" }), "Released")
    yield* inTime("the cooldown is announced", waiter.awaitTurn("e"))
    yield* waiter.release("e")
    assert.strictEqual(yield* holder.breakLock("closed:d", true), "Broken")
  })

/** Uses every operation on parts. */
const allOfParts = (one: Operations, two: Operations) =>
  Effect.gen(function*() {
    const part = { permits: 1, limit: 2 }
    const { handle } = yield* one.acquire("p", { part })
    yield* one.acquire("q", { part })
    assert.strictEqual((yield* one.renew("p", handle, { part }))._tag, "Renewed")
    yield* two.queue("r", { part })
    assert.oneOf(yield* one.holder, ["p", "q"])
    assert.strictEqual(yield* one.release("p", undefined, { part, unanswered: true }), "Released")
    yield* inTime("the waiter is woken", two.awaitTurn("r"))
    yield* two.acquire("r", { part, willWait: true })
    assert.strictEqual(yield* one.breakLock("q", false), "Draining")
    assert.strictEqual(yield* one.breakLock("r", true), "Broken")
  })

describe.skipIf(!isInstalled("redis-server"))("the documented ACL rule", () => {
  it.live("the rule allows every operation", () =>
    Effect.gen(function*() {
      assert.isAbove(rule.length, 10)
      const { open } = yield* prepare(rule)
      yield* everything(yield* open(), yield* open())
      yield* allOfParts(yield* open(), yield* open())
    }))

  it.live("the rule allows a database other than 0, and without +select the error asks for it", () =>
    Effect.gen(function*() {
      const { open, server, visitor } = yield* start()
      const options = { url: `redis://locks:secret@127.0.0.1:${server.port}/1`, namespace: "app" }
      yield* visitor.call("ACL", "SETUSER", "locks", ...documented.split(" "))
      yield* everything(yield* open(options), yield* open(options))
      yield* visitor.call("ACL", "SETUSER", "locks", "-select")
      assert.include((yield* failureOf((yield* open(options)).tryAcquire("z"))).message, "needs +select")
    }))

  it.live("with alsoLock, the rule also needs the other library's keys, and nothing else", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* prepare(rule)
      const sharing = open("app", "locks", "mutex:*")
      assert.strictEqual((yield* failureOf((yield* sharing).tryAcquire("z"))).reason._tag, "Unauthorized")
      assert.deepStrictEqual(yield* visitor.keys, [])
      yield* visitor.call("ACL", "SETUSER", "locks", /With `alsoLock`.*`(~.*)`/.exec(page)![1]!)
      yield* everything(yield* sharing, yield* sharing)
      yield* allOfParts(yield* sharing, yield* sharing)
    }))

  it.live("a rule without the queue's commands refuses parts without leaving keys, and still allows plain locks and breaks", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* prepare(rule.filter((word) => !ofQueues.includes(word)))
      const locks = yield* open()
      const error = yield* failureOf(locks.tryAcquire("a", { part: { permits: 1, limit: 2 } }))
      assert.strictEqual(error.reason._tag, "Unauthorized", error.message)
      assert.deepStrictEqual(yield* visitor.keys, [])
      yield* locks.acquire("a")
      assert.strictEqual(yield* locks.breakLock("b", true), "NotHeld")
    }))

  it.live("without +pubsub|numsub, the sum of permits stays right although a script is refused halfway", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* prepare(rule.filter((word) => word !== "+pubsub|numsub"))
      yield* visitor.call("ACL", "SETUSER", "whole", "reset", ">secret", ...rule)
      const [locks, whole] = [yield* open(), yield* open("app", "whole")]
      const part = { permits: 1, limit: 2 }
      yield* whole.acquire("a", { part })
      yield* whole.acquire("b", { part })
      yield* whole.queue("c", { part })
      // The script frees the part, and is then refused the count of subscribers.
      assert.strictEqual((yield* failureOf(locks.release("a", undefined, { part }))).reason._tag, "Unauthorized")
      assert.include(String(yield* visitor.call("GET", "lock:app:{k}")), `"1 of 2"`)
      yield* whole.acquire("c", { part, willWait: true })
    }))

  for (const denial of ["resetchannels", "-publish", "-zrange", "-pubsub"]) {
    it.live(`with ${denial}, a user starts a cooldown beside a queued waiter, and logs nothing`, () =>
      Effect.gen(function*() {
        const { open, visitor } = yield* prepare([...rule, denial])
        yield* visitor.call("ACL", "SETUSER", "whole", "reset", ">secret", ...rule)
        const [locks, whole] = [yield* open(), yield* open("app", "whole")]
        const options = { restFor: "1 hour", ttl: "4 minutes", operationTimeout: "1 minute", wait: 0 } as const
        const { lines, result } = yield* logged(
          Effect.provideService(Lock.guard(whole.queue("waiter"), "k", options), LockBackend, locks.backend)
        )
        assert.deepStrictEqual([result._tag, lines], ["Success", []])
        assert.match(String(yield* whole.holder), /^closed:/)
      }))
  }

  // From 6.2 on, servers check channels unless all channels are allowed by default.
  it.live("the shorter rule for Redis 6.0 is enough on a server that does not check channels", () =>
    Effect.gen(function*() {
      const [, omitted = ""] = /On Redis 6\.0, omit `(.*?)`/.exec(page) ?? []
      assert.include(documented, ` ${omitted} `)
      const rest = documented.replace(` ${omitted} `, " ")
      assert.notMatch(rest, /channels|&/)
      const { open, server, visitor } = yield* start("--acl-pubsub-default", "allchannels")
      yield* visitor.call("ACL", "SETUSER", "locks", ...rest.split(" "))
      const options = { url: `redis://locks:secret@127.0.0.1:${server.port}`, namespace: "app" }
      yield* everything(yield* open(options), yield* open(options))
    }))

  it.live("the rule confines the user to the locks of its namespace", () =>
    Effect.gen(function*() {
      const { open, user, visitor } = yield* prepare(rule)
      const other = yield* open("other")
      const error = yield* failureOf(other.tryAcquire("a"))
      assert.strictEqual(error.reason._tag, "Unauthorized", error.message)
      assert.match(error.reason.detail, /permission.*documentation/)
      assert.deepStrictEqual(yield* visitor.keys, [])
      const replyTo = (name: string, ...args: ReadonlyArray<string>) =>
        Effect.promise(() => user.driver.call(name, ...args).then(String, (error: Error) => error.message))
      for (
        const [name, ...args] of [
          ["GET", "invoices"],
          ["SET", "lock:other:{k}", "x"],
          ["SUBSCRIBE", "lock:other:i:x"],
          ["PUBLISH", "orders", "x"],
          ["KEYS", "*"],
          ["FLUSHALL"],
          ["CONFIG", "GET", "*"],
          ["SCRIPT", "FLUSH"],
          ["ACL", "LIST"]
        ] as const
      ) assert.match(yield* replyTo(name, ...args), /^NOPERM/, name)
    }))

  // Nothing fails without the commands that only clean up or name a connection.
  const optional = ["+unsubscribe", "+client|setname"]
  // The other spared permissions have tests of their own.
  const spared = [...optional, "+select", "+subscribe", "+pubsub|numsub"]
  const needed = rule.filter((word) => word.startsWith("+") && !spared.includes(word))
  for (const permission of needed) {
    it.live(`without ${permission}, an operation fails with Unauthorized and names the command`, () =>
      Effect.gen(function*() {
        // Without INFO, ioredis prints that it skips its ready check.
        yield* Effect.acquireRelease(
          Effect.sync(() => vi.spyOn(console, "warn").mockImplementation(() => {})),
          (spy) => Effect.sync(() => spy.mockRestore())
        )
        const { open } = yield* prepare(rule.filter((word) => word !== permission))
        const error = yield* failureOf(everything(yield* open(), yield* open()))
        assert.strictEqual(error.reason._tag, "Unauthorized", error.message)
        assert.match(error.reason.detail, new RegExp(`may not run (\\w+ or )*${permission.slice(1).toUpperCase()}\\b`))
      }))
  }

  it.live("without +zpopmin, a free lock is granted, and the warning about its release names the command", () =>
    Effect.gen(function*() {
      const { open } = yield* prepare(rule.filter((word) => word !== "+zpopmin"))
      const { backend } = yield* open()
      const guarded = Lock.guard(Effect.succeed("done"), "k", { operationTimeout: "1 minute", ttl: "4 minutes" })
      const { lines, result } = yield* logged(Effect.provideService(guarded, LockBackend, backend))
      assert.deepStrictEqual(result, Result.succeed("done"))
      assert.match(lines.join("\n"), /could not release lock "k".*may not run ZPOPMIN\. .* ACL rule/)
    }))

  it.live("without +pubsub|numsub, a waiter fails with Unauthorized, and waits again once it has the permission", () =>
    Effect.gen(function*() {
      const { open, visitor } = yield* prepare(rule.filter((word) => word !== "+pubsub|numsub"))
      const [one, two] = [yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      const { reason } = yield* failureOf(two.tryAcquire("b", { willWait: true }))
      assert.strictEqual(reason._tag, "Unauthorized")
      assert.match(reason.detail, /may not run (\w+ or )*PUBSUB.*ACL rule/)
      assert.strictEqual(yield* one.holder, "a")
      yield* visitor.call("ACL", "SETUSER", "locks", "+pubsub|numsub")
      yield* two.queue("b")
      yield* one.release("a", handle)
      yield* inTime("the waiter is woken", two.awaitTurn("b"))
      yield* two.acquire("b", { willWait: true })
    }))

  // Otherwise the missing permission would cause failures at the first contention, long after the program was tested.
  it.live("without +subscribe, waiters poll and the grant reports why", () =>
    Effect.gen(function*() {
      const { open } = yield* prepare(rule.filter((word) => word !== "+subscribe"))
      const [one, two] = [yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b")
      yield* one.release("a", handle)
      assert.match(
        (yield* two.acquire("b", { willWait: true })).degraded ?? "",
        /fall back to polling.*may not run SUBSCRIBE/
      )
    }))
})

// Hosted servers rename some commands.
describe.skipIf(!isInstalled("redis-server"))("a server that lacks a command", () => {
  const without = (...names: ReadonlyArray<string>) => start(...names.flatMap((name) => ["--rename-command", name, ""]))

  it.live("without INFO, a call fails with Misconfigured unless acceptEviction is set", () =>
    Effect.gen(function*() {
      const { open } = yield* without("INFO")
      const asking = yield* open()
      const { reason } = yield* failureOf(asking.tryAcquire("a"))
      assert.strictEqual(reason._tag, "Misconfigured")
      assert.match(reason.detail, /no INFO.*acceptEviction: true/)
      const accepting = yield* open({ acceptEviction: true })
      const { handle } = yield* accepting.acquire("a")
      assert.strictEqual(yield* accepting.release("a", handle), "Released")
    }))

  it.live("without SUBSCRIBE, waiters poll", () =>
    Effect.gen(function*() {
      const { open } = yield* without("SUBSCRIBE")
      const [one, two] = [yield* open(), yield* open()]
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b")
      yield* one.release("a", handle)
      assert.match((yield* two.acquire("b", { willWait: true })).degraded ?? "", /fall back to polling.*SUBSCRIBE/)
    }))
})
