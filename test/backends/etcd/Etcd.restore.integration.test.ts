/** An etcd that is restored from an earlier state, or killed, while a program keeps running. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Latch, Option } from "effect"
import { TestClock } from "effect/testing"
import { backend, base64, keysUnder, leases, sendToEtcd } from "../../support/backends/etcdLocks.ts"
import { etcdServer, keepEtcd } from "../../support/servers/EtcdServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

describe.skipIf(!isInstalled("etcd"))("etcd that was restored from an older state", { concurrent: true }, () => {
  it.live("no fencing token repeats: attempts fail with Misconfigured until the revision passes the highest known", () =>
    Effect.gen(function*() {
      const server = yield* etcdServer()
      const endpoints = [server.url]
      const a = yield* backend({ endpoints })
      const early = yield* a.acquire("early", { key: "early" })
      const restore = yield* keepEtcd(server)
      const late = yield* a.acquire("late", { key: "late" })
      let known = 0n
      for (let round = 0; round < 5; round++) {
        const { fencingToken, handle } = yield* a.acquire(`a${round}`)
        known = Option.getOrThrow(fencingToken)
        yield* a.release(`a${round}`, handle)
      }
      yield* restore

      const error = yield* Effect.flip(a.tryAcquire("b"))
      assert.strictEqual(error.reason._tag, "Misconfigured")
      assert.match(error.message, /restored from an older state.*--bump-revision/)
      // Its transaction was applied, so it needs a release.
      assert.strictEqual(error.outcome, "unknown")
      assert.strictEqual(yield* a.release("b", undefined, { unanswered: true }), "Released")
      assert.deepStrictEqual(yield* keysUnder(server.url, "effect-lock/test/locks/k"), [])

      // A lease that the snapshot has can be renewed. A later one is lost at once.
      assert.strictEqual((yield* a.renew("early", early.handle, { key: "early" }))._tag, "Renewed")
      const lost = yield* a.renew("late", late.handle, { key: "late" })
      assert.deepStrictEqual(lost, { _tag: "Lost", reason: "Gone" })

      for (let round = 0; round < 30; round++) {
        yield* sendToEtcd(server.url, "kv/put", { key: base64("noise"), value: "" })
      }
      const { fencingToken } = yield* a.acquire("c")
      assert.isAbove(Number(Option.getOrThrow(fencingToken)), Number(known))
    }))

  it.live("a forgotten holder can neither renew nor release a new grant with the same revision", () =>
    Effect.gen(function*() {
      const server = yield* etcdServer()
      const restore = yield* keepEtcd(server)
      const a = yield* backend({ endpoints: [server.url] })
      const { handle } = yield* a.acquire("a")
      yield* restore
      const b = yield* backend({ endpoints: [server.url] })
      assert.strictEqual((yield* b.acquire("b")).handle, handle)

      assert.deepStrictEqual(yield* a.renew("a", handle), { _tag: "Lost", reason: "Taken" })
      assert.strictEqual(yield* a.release("a", handle, { closedFor: 60_000 }), "NotHeld")
      assert.strictEqual((yield* b.renew("b", handle))._tag, "Renewed")
    }))
})

describe.skipIf(!isInstalled("etcd"))(
  "etcd that is killed while a lock is being acquired",
  { concurrent: true },
  () => {
    // The backend runs on the test clock, so its request for the lease can't time out before a slow etcd has answered.
    it.effect("etcd restarts without the lock if only the lease had been created", () =>
      Effect.gen(function*() {
        // Everything is written to the disk at once, so that what is there does not depend on when it is killed.
        const server = yield* TestClock.withLive(etcdServer("--backend-batch-limit", "1"))
        const [tried, leased] = [Latch.makeUnsafe(), Latch.makeUnsafe()]
        const earlyTransaction = TestClock.withLive(Effect.timeoutOption(tried.await, 300))
        // The lease is created after any early transaction has been refused for lack of it. Later transactions are never
        // sent.
        const a = yield* backend({ endpoints: [server.url] }, (path, _body, send) =>
          path === "lease/grant"
            ? Effect.andThen(earlyTransaction, Effect.ensuring(send, leased.open))
            : path === "kv/txn" && !leased.isOpen()
            ? Effect.ensuring(send, tried.open)
            : Effect.never)
        const attempt = yield* Effect.forkChild(a.tryAcquire("a"))
        yield* leased.await
        yield* Fiber.interrupt(attempt)
        yield* server.kill
        yield* TestClock.withLive(server.start)
        assert.lengthOf(yield* leases(server.url), 1)
        assert.deepStrictEqual(yield* keysUnder(server.url, "effect-lock/test/locks/"), [])
      }))
  }
)
