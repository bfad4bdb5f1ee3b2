/** An etcd that is set back gives its fencing tokens a second time, to processes that know nothing of the first. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Logger, Option } from "effect"
import { Fence, LockBackend, withLock } from "effect-lock"
import { backend } from "../support/backends/etcdLocks.ts"
import { etcdServer, keepEtcd } from "../support/servers/EtcdServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"

describe.skipIf(!isInstalled("etcd"))("the fence behind an etcd that was restored", () => {
  it.live("the fence admits only one of two holders with the same token", () =>
    Effect.gen(function*() {
      const server = yield* etcdServer()
      const restore = yield* keepEtcd(server)
      const lease = Effect.gen(function*() {
        const { backend: service } = yield* backend({ endpoints: [server.url] })
        // The restore loses the first lock, whose awaited release would fail the test's scope.
        return yield* Effect.provideService(withLock("k", { ttl: "1 hour", awaitRelease: false }), LockBackend, service)
      })
      const before = yield* lease
      yield* restore
      const after = yield* lease
      assert.deepStrictEqual(after.fencingToken, before.fencingToken)

      const register = yield* Effect.provide(Fence.Register, Fence.layerMemory)
      const claim = (lease: typeof before) => Effect.provideService(Fence.claim(lease), Fence.Register, register)
      const { check } = yield* claim(before)
      const refusal = yield* Effect.flip(claim(after))
      assert(refusal instanceof Fence.FenceRejected)
      assert.strictEqual(refusal.reason, "SameToken")
      assert.strictEqual(refusal.token.value, Option.getOrThrow(before.fencingToken))
      yield* check
    }).pipe(Effect.scoped, Effect.provide(Logger.layer([]))))
})
