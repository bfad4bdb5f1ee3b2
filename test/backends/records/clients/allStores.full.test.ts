/** The slow tests of S3, DynamoDB, Azure Blob, MongoDB and NATS, one server at a time. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Stream } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import { backendAt, patient, tried } from "../../../support/backends/storeLocks.ts"
import { effectLock, run } from "../../../support/commandLine.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { chosenStores, presentStores } from "../../../support/servers/stores.ts"
import { until } from "../../../support/until.ts"

for (const store of chosenStores) {
  describe.skipIf(!presentStores.includes(store))(`${store.backend} on ${store.name}`, () => {
    const port = Effect.map(oncePerFile(store.start), ({ port }) => port)
    const url = Effect.map(port, (port) => store.url(port))
    const backend = (namespace?: string) => Effect.flatMap(url, (url) => backendAt(url, namespace))

    it.live("the layer starts while its server is unreachable, and closes its connections to a silent one", () =>
      Effect.gen(function*() {
        const proxy = yield* faultProxy(yield* port)
        yield* proxy.refuse
        yield* Effect.scoped(Effect.gen(function*() {
          const locks = Effect.succeed(yield* backendAt(store.url(proxy.port)))
          assert.match(yield* tried(locks, "outage", 6000), /Unreachable: ECONNREFUSED/)
          yield* proxy.listen
          yield* Effect.provideServiceEffect(Lock.guard(Effect.void, "outage", patient), LockBackend, locks)
          assert.isAbove(proxy.connections(), 0)
          yield* proxy.blackHole
        }))
        yield* until("all connections are closed", () => proxy.connections() === 0)
      }))

    it.live("list returns more locks than fit on a page", () =>
      Effect.gen(function*() {
        // Over 1,000 objects of S3, 100 documents, or a megabyte of items.
        const keys = Array.from({ length: 1010 }, (_, index) => `${index}`)
        const options = { ttl: "1 hour", operationTimeout: "1 minute", metadata: { a: "a".repeat(900) } } as const
        yield* Effect.forEach(keys, (key) => withLock(key, options), { concurrency: 8 })
        const listed = yield* Stream.runCollect((yield* LockBackend).list!(""))
        assert.sameMembers(listed.map(({ key }) => key), keys)
      }).pipe(Effect.scoped, Effect.provideServiceEffect(LockBackend, backend("many"))))

    it.live("after a crash, the first command that tries once after the ttl gets the lock", () =>
      Effect.gen(function*() {
        const env = { EFFECT_LOCK_URL: yield* url }
        const holder = yield* effectLock(["run", "--ttl", "15s", "a", "--", "sh", "-c", "echo here; read line"], {
          env
        })
        yield* until("it runs", () => holder.stdout() !== "" || holder.stderr() !== "")
        const refused = yield* run(["run", "--try", "a", "--", "true"], { env })
        assert.strictEqual(refused.code, 75, holder.stderr() + refused.stderr)
        assert.include((yield* run(["list"], { env })).stdout, String(holder.pid))
        holder.signal("SIGKILL")
        yield* holder.ended
        yield* Effect.sleep(15_000 + store.lateBy)
        const next = yield* run(["run", "--try", "a", "--", "true"], { env })
        assert.strictEqual(next.code, 0, next.stderr)
      }))

    it.live("the server passes effect-lock verify", () =>
      Effect.gen(function*() {
        const { code, stderr, stdout } = yield* run(["verify"], { env: { EFFECT_LOCK_URL: yield* url } })
        assert.strictEqual(code, 0, stdout + stderr)
        assert.notMatch(stdout, /s3cr3t|sig%3D/)
      }))
  })
}
