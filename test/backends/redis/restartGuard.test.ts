/** What the restart guard means for callers. `restartGuard.integration.test.ts` tests when it acts. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Logger } from "effect"
import { Lock, LockBackend, LockBackendError, PersistentLock } from "effect-lock"
import { TestClock } from "effect/testing"
import { backend, implementation, open } from "../../../src/backends/redis/backend.ts"
import { acquire } from "../../../src/backends/redis/lua/lockScripts.ts"
import { AcquireReply, Flag } from "../../../src/backends/redis/lua/protocol.ts"
import { build } from "../../../src/backends/support/buildBackend.ts"
import { immediately } from "../../support/immediately.ts"
import { fakeClient } from "./fakeClient.ts"

const ttl = 30_000

/** A backend that has used a server, and reconnected. Every lock is free, and every other script replies 1. */
const afterLoss = Effect.gen(function*() {
  let connection = 1
  const client = fakeClient({
    connections: () => connection,
    run: (script) => Effect.succeed(script === acquire ? [AcquireReply.granted, "1000", Flag.no] : Flag.yes)
  })
  const service = yield* build(backend, open(Effect.succeed(client), {}), (state) => implementation(state, {}))
  yield* Effect.provideService(Lock.guard(Effect.void, "earlier"), LockBackend, service)
  connection++
  return service
})

type Options = { readonly wait: number; readonly outageBudget: number }

const calls: Record<string, (options: Options) => Effect.Effect<unknown, unknown, LockBackend>> = {
  "two callers of a lock": (options) =>
    Effect.replicateEffect(Lock.guard(Effect.void, "k", options), 2, { concurrency: "unbounded" }),
  "a caller of any of several locks": (options) => Effect.scoped(Lock.withLockOfAny(["a", "b"], options)),
  "a caller of a persistent lock": (options) => PersistentLock.acquire("k", { owner: "me", ttl: "1 hour", ...options })
}

describe.each(Object.entries(calls))("during the restart guard, %s", (_, call) => {
  const run = Effect.fnUntraced(function*(wait: number) {
    const warnings: Array<unknown> = []
    const logger = Logger.make(({ logLevel, message }) => logLevel === "Warn" && warnings.push(message))
    const fiber = yield* call({ wait, outageBudget: 1000 }).pipe(
      Effect.match({ onSuccess: () => undefined, onFailure: (error) => error }),
      Effect.zip(Clock.currentTimeMillis),
      Effect.provideService(LockBackend, yield* afterLoss),
      Effect.provide(Logger.layer([logger])),
      Effect.forkChild(immediately)
    )
    yield* TestClock.adjust(2 * ttl)
    const [error, endedAt] = yield* Fiber.join(fiber)
    return { endedAt, error, warnings }
  })

  it.effect("can wait for its end, however short the outageBudget is", () =>
    Effect.gen(function*() {
      const { endedAt, error, warnings } = yield* run(2 * ttl)
      assert.isUndefined(error)
      assert.closeTo(endedAt, ttl + 500, 500)
      assert.lengthOf(warnings, 1)
    }))

  it.effect.each([0, 10_000])("with a wait of %d ms gets Throttled by then", (wait) =>
    Effect.gen(function*() {
      const { endedAt, error } = yield* run(wait)
      assert.instanceOf(error, LockBackendError)
      assert.deepStrictEqual([error.reason._tag, error.outcome], ["Throttled", "none"])
      assert.isAtMost(endedAt, wait)
    }))
})
