/** The lock of the pages' examples, with which the tests check what a command has done. */
import { assert } from "@effect/vitest"
import { Context, Duration, Effect, Layer, Option, Redacted, type Scope } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"

type Backend = LockBackend["Service"]

export const key = "invoices/2026-11"

export const ownerId = "7d4a07c83d06db87f4c026c991468866"

/** The ttl and the timeout are long enough that nothing expires on a slow machine. */
export const connect = (url: string, namespace = "billing"): Effect.Effect<Backend, unknown, Scope.Scope> => {
  const options = `${namespace === "" ? "" : `namespace=${encodeURIComponent(namespace)}&`}ttl=5m&operationTimeout=1m`
  const layer = FromUrl.layer(Redacted.make(`${url}${url.includes("?") ? "&" : "?"}${options}`))
  return Effect.map(Layer.build(layer), Context.get(LockBackend))
}

/** Takes a lock as a process that never releases it. */
export const leaveStuck = (backend: Backend, name: string = key): Effect.Effect<void, unknown> =>
  Effect.map(
    backend.tryAcquire({
      key: name,
      ownerId,
      ttl: Duration.minutes(5),
      willWait: false,
      budget: Duration.minutes(1),
      metadata: backend.defaults!.metadata as Readonly<Record<string, string>>
    }),
    (reply) => assert.strictEqual(reply._tag, "Acquired")
  )

export const canLock = (backend: Backend, name: string = key): Effect.Effect<boolean, unknown> =>
  Lock.guardIfAvailable(Effect.void, name).pipe(Effect.map(Option.isSome), Effect.provideService(LockBackend, backend))

export const assertUnauthorized = (url: string, namespace?: string): Effect.Effect<void, unknown, Scope.Scope> =>
  Effect.gen(function*() {
    const error = yield* Effect.flip(Effect.flatMap(connect(url, namespace), (backend) => canLock(backend)))
    assert.nestedPropertyVal(error, "reason._tag", "Unauthorized")
  })
