/** Parts on a real Cluster of three masters with replicas: reservations, slots that move, and masters that are killed. */
import { assert, describe, it } from "@effect/vitest"
import { Config, Context, Deferred, Duration, Effect, Fiber, Layer, Logger, Option, Redacted } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Redis from "effect-lock/layers/Redis"
import { Cluster } from "ioredis"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { reservedFor } from "../../../src/backends/support/fairness/reservationRule.ts"
import { type Part, reader } from "../../../src/internal/common/contract/parts.ts"
import { failureOf, granted, refused, tokenOf } from "../../support/backends/operations.ts"
import { isInstalled, operations } from "../../support/backends/redisLocks.ts"
import { run } from "../../support/command.ts"
import { program } from "../../support/commandLine.ts"
import { immediately } from "../../support/immediately.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { redisCluster } from "../../support/servers/RedisCluster.ts"
import { clientOf } from "../../support/servers/singleNodeCluster.ts"
import { sized } from "../../support/size.ts"
import { until } from "../../support/until.ts"

const root = path.join(import.meta.dirname, "../../..")
const cluster = oncePerFile(redisCluster)

const [short, long] = [Duration.minutes(10), Duration.hours(2)]
const options = { ttl: short, operationTimeout: "1 minute" } as const
const of = (permits: number, limit: number): Part => ({ permits, limit })

const backendAt = (url: string) =>
  Effect.map(Layer.build(FromUrl.layer(Redacted.make(url))), (context) => Context.get(context, LockBackend))

/** One process, and its operations on one key. Without a part they are for the whole lock. */
const processOn = Effect.fnUntraced(function*(key: string, url?: string) {
  const backend = yield* backendAt(url ?? (yield* cluster).url)
  const locks = operations(backend)
  // ioredis gives a node one second to name the slots.
  yield* Effect.eventually(Effect.delay(backend.inspect({ key, budget: short }), 1))
  const attempt = (ownerId: string, part?: Part, willWait = false) =>
    locks.tryAcquire(ownerId, { key, part, willWait, ttl: short })
  return {
    backend,
    attempt,
    take: (ownerId: string, part?: Part) =>
      Effect.map(Effect.map(attempt(ownerId, part), granted), (grant) => ({
        token: tokenOf(grant),
        renew: (ttl = short) => Effect.map(locks.renew(ownerId, grant.handle, { key, part, ttl }), ({ _tag }) => _tag),
        release: locks.release(ownerId, grant.handle, { key, part })
      })),
    leave: (ownerId: string, part?: Part, unanswered = false) =>
      locks.release(ownerId, undefined, { key, part, unanswered }),
    break: (ownerId: string, now: boolean) => backend.break!({ key, ownerId, now, budget: short }),
    status: Effect.provideService(Lock.status(key), LockBackend, backend),
    holders: Effect.map(backend.inspect({ key, budget: short }), (all) => all.map(({ ownerId }) => ownerId).sort())
  }
})

/** A command about one key of a lock. */
const on = (key: string, suffix: string) => (name: string, ...args: ReadonlyArray<string | number>) =>
  Effect.flatMap(
    Effect.flatMap(cluster, ({ masterOf }) => masterOf(key)),
    ({ call }) => call(name, `lock::{${key}}${suffix}`, ...args)
  )

/** Asks until `ownerId` has the reservation, and makes that last, so that no step depends on the machine's speed. */
const reserve = <E>(key: string, ownerId: string, attempt: Effect.Effect<unknown, E>) => {
  const reservation = on(key, ":r")
  const isKept = Effect.gen(function*() {
    yield* attempt
    const [value, pttl] = [yield* reservation("GET"), Number(yield* reservation("PTTL"))]
    if (!String(value).startsWith(`${ownerId}|`)) return false
    assert.isTrue(pttl !== -1 && pttl <= reservedFor, `it lasts ${pttl} ms`)
    return (yield* reservation("PEXPIRE", 600_000)) === 1
  })
  return until(`${ownerId} has the reservation`, isKept, { pause: "50 millis" })
}

describe.skipIf(!isInstalled("redis-server"))("parts on a Cluster", () => {
  describe("reservations", () => {
    it.live("a writer's reservation keeps later readers out, and ends with the writer's grant", () =>
      Effect.gen(function*() {
        const [one, other] = [yield* processOn("writer"), yield* processOn("writer")]
        const reading = yield* one.take("reader", reader)
        yield* reserve("writer", "writer", other.attempt("writer", undefined, true))
        refused(yield* one.attempt("later", reader))
        yield* reading.release
        refused(yield* one.attempt("later", reader))
        refused(yield* one.attempt("later writer", undefined, true))
        granted(yield* other.attempt("writer", undefined, true))
        assert.isNull(yield* on("writer", ":r")("GET"))
      }))

    it.live("a reservation keeps only the permits that its waiter needs, and ends when the waiter gives up", () =>
      Effect.gen(function*() {
        const [one, other] = [yield* processOn("large"), yield* processOn("large")]
        const two = yield* one.take("two", of(2, 4))
        yield* reserve("large", "large", other.attempt("large", of(3, 4), true))
        yield* two.release
        yield* one.take("first", of(1, 4))
        const { limit, permits, reservation, waiters, waiting } = yield* Effect.eventually(one.status)
        assert.deepStrictEqual(
          [permits, limit, Option.map(reservation, ({ ownerId }) => ownerId), waiting, waiters].map(
            Option.getOrNull<unknown>
          ),
          [1, 4, "large", null, null]
        )
        refused(yield* one.attempt("second", of(1, 4)))
        yield* other.leave("large", of(3, 4))
        yield* one.take("third", of(1, 4))
      }))

    it.live("the first waiter gets the reservation once it has been passed", () =>
      Effect.gen(function*() {
        const [busy, early, late] = [yield* processOn("first"), yield* processOn("first"), yield* processOn("first")]
        const before = yield* busy.take("before", of(2, 2))
        refused(yield* early.attempt("early", of(1, 2), true))
        yield* before.release
        const again = yield* busy.take("again", of(2, 2))
        yield* reserve("first", "late", late.attempt("late", of(2, 2), true))
        yield* reserve("first", "early", early.attempt("early", of(1, 2), true))
        yield* again.release
        refused(yield* late.attempt("late", of(2, 2), true))
        granted(yield* early.attempt("early", of(1, 2), true))
      }))

    it.live("a reservation does not keep a free lock from a caller that tries once", () =>
      Effect.gen(function*() {
        const one = yield* processOn("once")
        const reading = yield* one.take("reader", reader)
        yield* reserve("once", "writer", one.attempt("writer", undefined, true))
        yield* reading.release
        yield* one.take("once")
      }))

    it.live("an owner id that has given up gets no reservation", () =>
      Effect.gen(function*() {
        const one = yield* processOn("dead")
        yield* one.take("reader", reader)
        yield* one.leave("writer", undefined, true)
        refused(yield* one.attempt("writer", undefined, true))
        assert.isNull(yield* on("dead", ":r")("GET"))
      }))
  })

  describe("a slot that is moving", () => {
    // The record, the counter, the set and the two parts.
    const orders = sized({
      whole: [[0, 1, 2, 3, 4], [4, 3, 2, 1, 0], [2, 0, 4, 1, 3], [3, 1, 0, 4, 2], [1, 4, 0, 2, 3]],
      sample: [[3, 1, 0, 4, 2]]
    })
    for (const order of orders) {
      it.live(`holders of parts can renew after each key moves, in the order ${order}, and a waiter is served afterwards`, () =>
        Effect.gen(function*() {
          const key = `moving ${order.join("")}`
          const [one, other] = [yield* processOn(key), yield* processOn(key)]
          const parts = [yield* one.take("a", of(1, 3)), yield* one.take("b", of(2, 3))]
          const served = yield* Deferred.make<void>()
          const waiting = yield* Deferred.succeed(served, undefined).pipe(
            Permits.make(key, 3, options).withPermit,
            Effect.provideService(LockBackend, other.backend),
            Effect.provide(Logger.layer([])),
            Effect.forkScoped(immediately)
          )
          const move = yield* (yield* cluster).move(key)
          const names = (yield* move.remainingKeys).toSorted()
          assert.lengthOf(names, 5, names.join(" "))
          for (const [step, nth] of [undefined, ...order].entries()) {
            if (nth !== undefined) yield* move.carry(names[nth]!)
            const ttl = Duration.times(long, step + 1)
            for (const part of parts) assert.strictEqual(yield* part.renew(ttl), "Renewed")
            const remainingKeys = yield* move.remainingKeys
            for (const name of names.filter((name) => !name.endsWith(":f"))) {
              const { call } = remainingKeys.includes(name) ? move.from : move.to
              const [, millis] = yield* Effect.all([call("ASKING"), call("PTTL", name)])
              assert.isAbove(Number(millis), Duration.toMillis(ttl) - 600_000, name)
            }
            if (step !== 3) continue
            // No caller acts on half a lock, and inspect shows one holder for all parts.
            const [refusals, holders, status] = yield* Effect.all([
              Effect.forEach([other.attempt("c", of(3, 3)), other.attempt("d")], failureOf, {
                concurrency: "unbounded"
              }),
              Effect.eventually(other.holders),
              Effect.eventually(other.status)
            ], { concurrency: "unbounded" })
            for (const { message } of refusals) assert.match(message, /slot is moving|TimedOut/)
            assert.deepStrictEqual([holders, status.holders.length], [["%shared"], 1])
          }
          yield* move.finish
          const each = Effect.filterOrFail(other.holders, ([first]) => first !== "%shared")
          assert.deepStrictEqual(yield* Effect.eventually(each), ["a", "b"])
          const [, , , since] = String(yield* on(key, "")("GET")).split("|")
          const [, end] = (yield* on(key, `:s:${since}`)("ZRANGE", 0, 0, "WITHSCORES")) as Array<unknown>
          assert.isAbove(Number([end].flat().at(-1)), Date.now() + 5 * Duration.toMillis(long))
          assert.isFalse(yield* Deferred.isDone(served))
          assert.strictEqual(yield* parts[0]!.release, "Released")
          yield* Fiber.join(waiting)
        }))
    }

    it.live("the holder of a whole lock renews without its counter, and the next token is larger", () =>
      Effect.gen(function*() {
        const one = yield* processOn("whole")
        // Only the counter can lead to such a high token.
        yield* on("whole", ":f")("SET", String((Date.now() + 86_400_000) * 1000))
        const held = yield* one.take("a")
        const move = yield* (yield* cluster).move("whole")
        for (const name of ["lock::{whole}", "lock::{whole}:f"]) {
          yield* move.carry(name)
          assert.strictEqual(yield* held.renew(long), "Renewed")
        }
        yield* move.finish
        yield* on("whole", ":f")("PEXPIRE", 600_000)
        yield* held.renew()
        assert.isAbove(Number(yield* on("whole", ":f")("PTTL")), 600_000)
        yield* held.release
        assert.isTrue((yield* one.take("b")).token > held.token)
      }))

    it.live("a part that was broken or is draining is not renewed", () =>
      Effect.gen(function*() {
        const one = yield* processOn("broken")
        const [broken, drains, kept] = yield* Effect.forEach(["a", "b", "c"], (name) => one.take(name, reader))
        assert.deepStrictEqual([yield* one.break("a", true), yield* one.break("b", false)], ["Broken", "Draining"])
        const move = yield* (yield* cluster).move("broken")
        yield* move.carry("lock::{broken}")
        const renewals = yield* Effect.forEach([broken!, drains!, kept!], ({ renew }) => renew())
        yield* move.finish
        assert.deepStrictEqual(renewals, ["Lost", "Lost", "Renewed"])
      }))
  })

  it.live("after a failover, replicated parts are still held and the others are lost", () =>
    Effect.gen(function*() {
      const [one, other] = [yield* processOn("killed"), yield* processOn("killed")]
      const kept = yield* one.take("kept", of(1, 2))
      let forgotten = kept
      const comeBack = yield* (yield* cluster).failOver(
        "killed",
        Effect.map(one.take("forgotten", of(1, 2)), (part) => forgotten = part)
      )
      // The replica has never run a script.
      assert.strictEqual(yield* Effect.eventually(kept.renew()), "Renewed")
      const next = yield* Effect.eventually(other.take("next", of(1, 2)))
      assert.isTrue(next.token > forgotten.token)
      assert.strictEqual(yield* forgotten.renew(), "Lost")
      refused(yield* other.attempt("too many", of(1, 2)))
      yield* comeBack
    }))

  it.live("the documented ACL rule is enough, also while a slot moves", () =>
    Effect.gen(function*() {
      const { move, nodes, url } = yield* cluster
      const page = readFileSync(path.join(root, "docs/backends/redis.md"), "utf8")
      const rule = [/^ACL SETUSER locks (.*)$/m, /A Cluster also needs `(.*?)`/].map((text) => text.exec(page)![1])
      for (const { call } of nodes) yield* call("ACL", "SETUSER", "locks", ...rule.join(" ").split(" "))
      const one = yield* processOn("rights", `${url.replace("//", "//locks:secret@")}?namespace=app`)
      const reading = yield* one.take("reader", reader)
      refused(yield* one.attempt("writer", undefined, true))
      yield* one.leave("writer")
      const moving = yield* move("rights")
      yield* moving.carry("lock:app:{rights}")
      const renewal = yield* Effect.ensuring(reading.renew(), moving.finish)
      assert.deepStrictEqual([renewal, yield* reading.release], ["Renewed", "Released"])
      // The failure of some scripts is ignored.
      for (const { call } of nodes) assert.notInclude(JSON.stringify(yield* call("ACL", "LOG")), `"lua"`)
    }))

  it.live("with a client made from a URL, a failed ASKING fails the call without an unhandled rejection", () =>
    Effect.gen(function*() {
      const { move, nodes, url } = yield* cluster
      for (const { call } of nodes) yield* call("ACL", "SETUSER", "shy", "on", ">secret", "~*", "+@all", "-asking")
      const one = yield* processOn("asking", url.replace("//", "//shy:secret@"))
      const held = yield* one.take("a")
      const moving = yield* move("asking")
      yield* moving.carry("lock::{asking}")
      const { message } = yield* Effect.ensuring(failureOf(held.renew()), moving.finish)
      assert.match(message, /slot is moving/)
      assert.strictEqual(yield* held.renew(), "Renewed")
    }))

  for (const when of ["before", "after"]) {
    it.live(`so it does with the user's client, which has connected ${when} the layer was built`, () =>
      Effect.gen(function*() {
        const { move, nodes } = yield* cluster
        for (const { call } of nodes) yield* call("ACL", "SETUSER", "shy", "on", ">secret", "~*", "+@all", "-asking")
        const redisOptions = { username: "shy", password: "secret" }
        const servers = nodes.map(({ port }) => ({ host: "127.0.0.1", port }))
        const client = new Cluster(servers, { redisOptions, lazyConnect: true, slotsRefreshTimeout: 60_000 })
        yield* Effect.addFinalizer(() => Effect.sync(() => client.disconnect()))
        if (when === "before") yield* Effect.promise(() => client.connect())
        const locks = operations(yield* Redis.make({ client }))
        const { handle } = yield* locks.acquire("a", { key: when })
        const moving = yield* move(when)
        yield* moving.carry(`lock::{${when}}`)
        const { message } = yield* Effect.ensuring(failureOf(locks.renew("a", handle, { key: when })), moving.finish)
        assert.match(message, /slot is moving/)
      }))
  }

  it.live("layers that come and go leave no listener on the user's client, and wrap ASKING only once", () =>
    Effect.gen(function*() {
      const client = yield* clientOf((yield* cluster).nodes)
      yield* Effect.promise(() => client.ping())
      const listeners = () => client.eventNames().map((name) => [name, client.listenerCount(name)])
      const askings = () => client.nodes("master").map(({ asking }) => asking)
      const before = listeners()
      yield* Effect.scoped(Redis.make({ client }))
      const first = askings()
      for (let round = 0; round < 50; round++) {
        yield* Effect.scoped(Effect.all([Redis.make({ client }), Redis.make({ client })]))
      }
      assert.deepStrictEqual(listeners(), before)
      assert.sameOrderedMembers(askings(), first)
    }))

  it.live("layer and layerConfig of Redis take a Cluster's URL with its options, which their own override", () =>
    Effect.gen(function*() {
      const url = `${(yield* cluster).url}?namespace=app&ttl=7m&operationTimeout=1m`
      const on = (layer: Layer.Layer<LockBackend, unknown>) => Effect.map(Layer.build(layer), Context.get(LockBackend))
      const one = yield* on(Redis.layer({ url }))
      const same = yield* on(Redis.layerConfig({ url: Config.succeed(Redacted.make(url)) }))
      const other = yield* on(Redis.layer({ url, namespace: "other", defaults: { ttl: "8 minutes" } }))
      assert.deepStrictEqual([one.defaults?.ttl, other.defaults?.ttl], [Duration.minutes(7), "8 minutes"])
      const answers = yield* Effect.forEach([one, same, yield* backendAt(url), other], (backend, nth) => {
        const attempt = operations(backend).tryAcquire(`o${nth}`, { key: "by url" })
        return Effect.map(Effect.retry(attempt, { while: ({ isRetryable }) => isRetryable }), ({ _tag }) => _tag)
      })
      assert.deepStrictEqual(answers, ["Acquired", "Held", "Held", "Acquired"])
    }))

  it.live("the command line takes a permit beside a program", () =>
    Effect.gen(function*() {
      const { url } = yield* cluster
      const { backend } = yield* processOn("shell")
      const [node, ...bin] = program
      const args = [...bin, "run", "--url", url, "--ttl", "5m", "--permits", "2", "shell", "--", "echo", "inside"]
      const { code, stderr, stdout } = yield* Effect.promise(() => run(node, args, { cwd: root }))
        .pipe(
          Lock.guardRead("shell", options),
          Effect.provideService(LockBackend, backend)
        )
      assert.deepStrictEqual([code, stdout], [0, "inside\n"], stderr)
    }))
})
