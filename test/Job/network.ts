/** A network between a job's instance and its server, which can drop requests and replies. */
import { Clock, Effect } from "effect"
import { LockBackendError, Unreachable } from "effect-lock"
import { type Service, unreachable } from "../support/stubBackend.ts"

type Operation = "tryAcquire" | "renew" | "release" | "inspect" | "break"
export interface Request {
  readonly operation: Operation
  readonly key: string
  readonly ownerId?: string
  readonly second: number
}
type Fate = "answered" | "not sent" | "reply lost"

export const notSent = new LockBackendError({
  backend: "test",
  operation: "acquire",
  reason: new Unreachable({ detail: "nothing was sent", outcome: "none" })
})

/** Replaces the operations of a backend, so that `fateOf` decides what happens to each request. */
export const network = (fateOf: (request: Request) => Fate) => (real: Service): Partial<Service> => {
  const through =
    <Sent extends { readonly key: string }, A>(
      operation: Operation,
      send: (sent: Sent) => Effect.Effect<A, LockBackendError>
    ) =>
    (sent: Sent) =>
      Effect.flatMap(Clock.currentTimeMillis, (now) => {
        const fate = fateOf({ ...sent, operation, second: now / 1000 })
        if (fate === "answered") return send(sent)
        return fate === "not sent"
          ? Effect.fail(notSent)
          : Effect.andThen(send(sent), Effect.fail(unreachable("acquire")))
      })
  return {
    tryAcquire: through("tryAcquire", real.tryAcquire),
    renew: through("renew", real.renew),
    release: through("release", real.release),
    inspect: through("inspect", real.inspect),
    break: through("break", real.break!)
  }
}
