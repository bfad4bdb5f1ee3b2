/** The status on Redis: what it leaves out, its limits, and a Cluster. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Option } from "effect"
import { Lock, LockBackend, Status } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import { Cluster } from "ioredis"
import { maxVisited } from "../../../src/backends/redis/lua/statusScript.ts"
import { reader } from "../../../src/internal/common/contract/parts.ts"
import { isInstalled, operations, start, visitor } from "../../support/backends/redisLocks.ts"
import { slots } from "../../support/servers/RedisServer.ts"
import { until } from "../../support/until.ts"

const budget = Duration.minutes(1)
const ttl = Duration.hours(1)
const queue = "lock::{k}:q"

const statusOn = (backend: LockBackend["Service"]) => Effect.provideService(Lock.status("k"), LockBackend, backend)

const setUp = Effect.gen(function*() {
  const { open, server, visitor: { call } } = yield* start()
  const locks = operations((yield* open({ defaults: { ttl, operationTimeout: budget } })).backend, { budget })
  const { driver } = yield* visitor(server.port)
  yield* Effect.promise(() => driver.subscribe("lock::i:old", "lock::i:new+"))
  const now = Effect.map(call("TIME"), (time) => Number((time as Array<string>)[0]) * 1000)
  return { call, locks, now, open, server }
})

describe.skipIf(!isInstalled("redis-server"))("the status on Redis", { concurrent: true }, () => {
  it.live("the status leaves out dead and silent waiters, and writes nothing", () =>
    Effect.gen(function*() {
      const { call, locks, now } = yield* setUp
      yield* locks.acquire("holder", { ttl })
      const at = yield* now
      const [past, ahead] = [at - 3_600_000, at + 3_600_000]
      const entries = [
        ["old", "never-confirms", undefined],
        ["gone+", "killed", `c${ahead}`],
        ["new+", "frozen", undefined],
        ["new+", "confirms", `c${ahead}`],
        ["new+", "fell-silent", `c${at - 5000}`],
        ["new+", "doubted", `d${at - 2500}`]
      ] as const
      for (const [index, [inbox, owner, confirmation]] of entries.entries()) {
        yield* call("ZADD", queue, (past + index) * 1000, `${inbox}|1000|${owner}|2 of 3 {"host":"${index}"}`)
        if (confirmation !== undefined) yield* call("SET", `${queue}:${owner}`, confirmation)
      }
      yield* call("ZADD", queue, 1, "damaged")
      const changes = Effect.map(call("INFO"), (info) => /rdb_changes_since_last_save:\d+/.exec(String(info))![0])
      const before = yield* changes
      const { waiters, waiting } = yield* statusOn(locks.backend)
      assert.strictEqual(yield* changes, before)
      assert.deepStrictEqual(waiting, Option.some(2))
      assert.deepStrictEqual(
        Option.getOrThrow(waiters).map(({ metadata, ownerId, part, since }) => [
          ownerId,
          Option.getOrThrow(metadata),
          Option.getOrThrow(part),
          Option.getOrThrow(since).epochMilliseconds - past
        ]),
        [
          ["never-confirms", { host: "0" }, { permits: 2, limit: 3 }, 0],
          ["confirms", { host: "3" }, { permits: 2, limit: 3 }, 3]
        ]
      )
    }))

  it.live("the status lists 100 waiters and the caller's own entry, and does not guess the length of a very long queue", () =>
    Effect.gen(function*() {
      const { call, locks } = yield* setUp
      yield* locks.acquire("holder", { ttl })
      yield* call("ZADD", queue, ...Array.from({ length: maxVisited }, (_, n) => [n, `old|1000|w${n}|{}`]).flat())
      const { waiters, waiting } = yield* locks.backend.status!({ key: "k", ownerId: "w777", budget })
      assert.strictEqual(waiting, maxVisited)
      assert.deepStrictEqual(
        [waiters!.length, ...waiters!.slice(99).map(({ ownerId }) => ownerId)],
        [101, "w99", "w777"]
      )
      yield* call("ZADD", queue, maxVisited, "old|1000|last|{}")
      const longer = yield* statusOn(locks.backend)
      assert.isTrue(Option.isNone(longer.waiting))
      assert.match(Status.format(longer), /^held; at least 100 processes wait/)
    }))

  it.live("the status counts holders beyond those that it lists, but no expired part", () =>
    Effect.gen(function*() {
      const { call, locks } = yield* setUp
      const line = Effect.map(statusOn(locks.backend), Status.format)
      yield* locks.acquire("stays", { ttl, part: { permits: 2, limit: 5000 } })
      const expiring = Effect.fnUntraced(function*(owner: string) {
        const { handle } = yield* locks.acquire(owner, { ttl, part: { permits: 7, limit: 4000 } })
        const set = ((yield* call("KEYS", `*:${owner}`)) as Array<string>)[0]!.slice(0, -owner.length - 1)
        yield* Effect.andThen(call("ZADD", set, 1, `7|4000|${owner}`), call("DEL", `${set}:${owner}`))
        return handle
      })
      yield* expiring("first")
      assert.strictEqual(yield* line, "2 of 5000 permits held")
      yield* Effect.forEach(Array.from({ length: 1100 }), (_, n) => locks.acquire(`r${n}`, { ttl, part: reader }), {
        concurrency: 100
      })
      yield* expiring("second")
      assert.strictEqual(yield* line, "2 of 5000 permits held and 1100 readers")
    }))

  it.live("a user that may not read the queue sees the holder and no waiters", () =>
    Effect.gen(function*() {
      const { call, locks, open, server } = yield* setUp
      yield* locks.acquire("holder", { ttl })
      yield* call("ZADD", queue, 1, "old|1000|waiter|{}")
      for (const [user, more] of [["plain", []], ["deaf", ["+time", "+zrange"]]] as const) {
        const rights = ["+eval", "+evalsha", "+get", "+pttl", "+info", "+client|setname", ...more]
        yield* call("ACL", "SETUSER", user, "on", ">secret", "~lock:*", "-@all", ...rights)
        const url = `redis://${user}:secret@127.0.0.1:${server.port}`
        const { backend } = yield* open({ url, defaults: { ttl, operationTimeout: budget } })
        const { holders, waiters, waiting } = yield* statusOn(backend)
        assert.deepStrictEqual([holders[0]?.ownerId, waiters, waiting], ["holder", Option.none(), Option.none()])
      }
    }))

  it.live("on a Cluster the status has the holders and the reservation, and no queue", () =>
    Effect.gen(function*() {
      const { server: { port }, visitor: { call } } = yield* start(
        "--cluster-enabled",
        "yes",
        "--cluster-announce-ip",
        "127.0.0.1"
      )
      yield* call("CLUSTER", "ADDSLOTS", ...slots(0, 16_383))
      yield* until("it is up", Effect.map(call("CLUSTER", "INFO"), (info) => /cluster_state:ok/.test(String(info))))
      const client = yield* Effect.acquireRelease(
        Effect.sync(() =>
          new Cluster([{ port, host: "127.0.0.1" }], { slotsRefreshTimeout: 60_000 }).on("error", () => {})
        ),
        (client) => Effect.sync(() => client.disconnect())
      )
      const locks = operations(yield* Redis.make({ client, defaults: { ttl, operationTimeout: budget } }), { budget })
      yield* locks.acquire("holder", { ttl, part: { permits: 3, limit: 5 } })
      const status = yield* Effect.repeat(
        Effect.andThen(locks.queue("a|b", { ttl, part: { permits: 4, limit: 5 } }), statusOn(locks.backend)),
        { until: ({ reservation }) => Option.isSome(reservation), times: 20 }
      )
      assert.strictEqual(
        Status.format(status),
        "3 of 5 permits held; 4 of 5 permits reserved for a waiter; the backend does not know how many processes wait"
      )
      assert.strictEqual(Option.getOrThrow(status.reservation).ownerId, "a|b")
      assert.deepStrictEqual([status.waiters, status.waiting], [Option.none(), Option.none()])
    }))
})
