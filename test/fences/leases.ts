/** Leases with the fencing tokens that a test wants, of the backends that it names. */
import { Effect, Logger, Option } from "effect"
import { withLock } from "effect-lock"
import { backend } from "../support/stubBackend.ts"

/** Each lease belongs to a new holder, as if the backend had lost its data in between. */
export const leaseWith = (value: bigint, name = "redis") =>
  Effect.gen(function*() {
    const { provide } = yield* backend((real) => ({
      name,
      tryAcquire: (request) =>
        Effect.map(
          real.tryAcquire(request),
          (reply) => reply._tag === "Acquired" ? { ...reply, fencingToken: Option.some(value) } : reply
        )
    }))
    // That they are lost is what these tests are about.
    return yield* provide(withLock("counter")).pipe(Effect.provide(Logger.layer([])))
  })
