import { type Context, Effect, Layer, Redacted, type Scope } from "effect"
import { type LockBackend, LockBackendError } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"

/** Builds the backend of a URL. It tries again, because a driver's time to connect may be too short for a busy machine. */
export const connect = (url: string): Effect.Effect<Context.Context<LockBackend>, unknown, Scope.Scope> =>
  Effect.retry(Effect.suspend(() => Layer.build(FromUrl.layer(Redacted.make(url)))), {
    times: 10,
    while: (error) => error instanceof LockBackendError && error.isRetryable
  })
