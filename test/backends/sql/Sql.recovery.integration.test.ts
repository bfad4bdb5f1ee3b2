/** A release fails because somebody's transaction has locked its row. */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Effect, Fiber, Logger } from "effect"
import { Lock, LockBackend, type LockBackendError } from "effect-lock"
import { backendAt } from "../../support/backends/storeLocks.ts"
import { untilNothingIsPending } from "../../support/recovery.ts"
import { databaseOf } from "../../support/released/stores.ts"
import { urls } from "../../support/servers/urls.ts"

describe.concurrent.each(urls.filter(({ scheme }) => ["postgres", "mysql"].includes(scheme)))(
  "on $scheme",
  (server) => {
    it.live.skipIf(!server.isInstalled)(
      "a retry does not wait for the locked row, and frees the lock once the transaction has ended",
      () =>
        Effect.gen(function*() {
          const url = yield* server.url
          const [real, sql] = [yield* backendAt(url), yield* databaseOf(url)!]
          const [isLocked, refusal] = [yield* Deferred.make<void>(), yield* Deferred.make<LockBackendError>()]
          // A release that waits for the row is interrupted at its timeout, and gets no refusal.
          const backend = yield* LockBackend.make({
            ...real,
            release: (request) => Effect.tapError(real.release(request), (error) => Deferred.succeed(refusal, error))
          })
          const provide = Effect.provideService(LockBackend, backend)
          const lease = yield* provide(Lock.withLock("k", { ttl: "10 minutes", operationTimeout: "1 second" }))
          const transaction = yield* sql`SELECT name FROM effect_lock FOR UPDATE`.pipe(
            Effect.andThen(Deferred.succeed(isLocked, undefined)),
            Effect.andThen(Deferred.await(refusal)),
            sql.withTransaction,
            Effect.forkScoped
          )
          yield* Deferred.await(isLocked)
          yield* lease.release
          assert.match((yield* Fiber.join(transaction)).message, /Throttled: .* has locked the row/)
          yield* untilNothingIsPending(backend)
          assert.isEmpty(yield* provide(Lock.inspect("k")))
        }).pipe(Effect.provide(Logger.layer([]))),
      240_000
    )
  }
)
