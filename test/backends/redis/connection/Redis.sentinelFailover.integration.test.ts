import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Redis from "effect-lock/layers/Redis"
import { holderOf, tokenOf } from "../../../support/backends/operations.ts"
import { isInstalled, operations, visitor } from "../../../support/backends/redisLocks.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { sentinel, untilConnected } from "../../../support/servers/Sentinel.ts"
import { inTime, until } from "../../../support/until.ts"

const startPair = Effect.gen(function*() {
  const master = yield* redisServer("--repl-diskless-sync-delay", "0")
  const replication = yield* faultProxy(master.port)
  const replica = yield* redisServer("--replicaof", "127.0.0.1", String(replication.port))
  const onReplica = yield* visitor(replica.port)
  const linked = Effect.map(onReplica.call("INFO", "replication"), (info) => /master_link_status:up/.test(String(info)))
  yield* until("the replica follows", linked)
  // Eight seconds after Sentinel meets the replica, it would point the replica straight at the master, past the proxy.
  const { port } = yield* sentinel(master.port)
  yield* untilConnected(port, 1, "REPLICAS")
  const options = { sentinels: [{ host: "127.0.0.1", port }], name: "main" }
  return { master, replication, visitor: onReplica, options }
})

describe.skipIf(!isInstalled("redis-server"))("a failover by Sentinel", { concurrent: true }, () => {
  it.live("a replicated lock is still held, and is renewed on the new master", () =>
    Effect.gen(function*() {
      const { master, options, visitor } = yield* startPair
      const backend = yield* Redis.make({ options })
      const locks = operations(backend)
      const { handle } = yield* locks.acquire("a")
      assert.match(backend.capabilities.fencing.grade, /conditional/)
      yield* until("it is replicated", Effect.map(visitor.keys, (keys) => keys.includes("lock::{k}")))
      yield* master.kill
      const renewed = Effect.match(locks.renew("a", handle), {
        onSuccess: ({ _tag }) => _tag === "Renewed",
        onFailure: () => false
      })
      yield* until("it is renewed", renewed)
      assert.strictEqual((yield* locks.tryAcquire("b"))._tag, "Held")
    }))

  it.live("with alsoLock, we and another library still exclude each other on the new master", () =>
    Effect.gen(function*() {
      const { master, options: { sentinels: [first] }, visitor: onReplica } = yield* startPair
      const locks = operations(
        yield* Redis.make({ url: `redis+sentinel://127.0.0.1:${first!.port}/main?alsoLock=mutex:*` })
      )
      yield* (yield* visitor(master.port)).call("SET", "mutex:theirs", "secret")
      const { handle } = yield* locks.acquire("a")
      yield* until("both are replicated", onReplica.keys, (keys) => keys.includes("mutex:k"))
      yield* master.kill
      const renewal = yield* inTime("the new master answers", Effect.eventually(locks.renewalOutcome("a", handle)))
      assert.strictEqual(renewal, "Renewed")
      const otherTakes = onReplica.call("SET", "mutex:k", "secret", "NX")
      assert.isNull(yield* otherTakes)
      assert.strictEqual(holderOf(yield* locks.tryAcquire("b", { key: "theirs" })), "another-library")
      yield* locks.release("a", handle)
      assert.strictEqual(yield* otherTakes, "OK")
    }))

  it.live("a lock that was not replicated is lost at its next renewal, and the next token is larger", () =>
    Effect.gen(function*() {
      const { master, options, replication, visitor } = yield* startPair
      const locks = operations(yield* Redis.make({ options, restartGuard: false }))
      // The last writes are lost with the master.
      yield* replication.set({ loseReplies: true })
      const first = yield* locks.acquire("a")
      yield* master.kill
      const second = yield* inTime(
        "the new master grants",
        Effect.eventually(locks.acquire("b"))
      )
      assert.isTrue(tokenOf(second) > tokenOf(first), `${tokenOf(second)} after ${tokenOf(first)}`)
      assert.strictEqual((yield* locks.renew("a", first.handle))._tag, "Lost")
      assert.include(yield* visitor.keys, "lock::{k}")
    }))
})
