/** The backends and sizes with which `effect-lock verify` runs the conformance tests. */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import type * as Scope from "effect/Scope"
import { LockBackend } from "../LockBackend.ts"
import type { LockBackendError } from "../LockError.ts"
import { LawEnvironment } from "../testing/Law.ts"

type Backend = LockBackend["Service"]

/** Whether a healthy server rejects a second change of one lock within a second. */
export const isRateLimited = ({ name }: Backend): boolean => name === "gcs"

/** `open` builds a backend with its own client, as a separate process would. */
export const lawEnvironmentOf = Effect.fnUntraced(function*(
  open: (namespace: string) => Effect.Effect<Backend, LockBackendError, Scope.Scope>
): Effect.fn.Return<LawEnvironment["Service"], LockBackendError, Scope.Scope> {
  const make = (namespace: string) => Effect.flatMap(open(namespace), waitingOutRateLimit)
  const first = yield* make("")
  // Fail early if the server is unusable, instead of reporting a hundred failed tests.
  yield* first.inspect({ key: "verify", budget: Duration.seconds(5) })
  const minTtl = Duration.toMillis(first.capabilities.minTtl)
  return LawEnvironment.make({
    first,
    second: yield* make(""),
    withNamespace: make,
    ttl: Duration.millis(Math.max(2000, minTtl)),
    // Allow leases to expire late. Some backends round the ttl up, and others first wait a whole ttl for a renewal.
    expirySlack: Duration.millis(Math.max(4000, 2.5 * minTtl)),
    ...isRateLimited(first) ? rateLimitedSizes : sizes
  })
})

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const sizes = { contenders: 20, acquisitions: 200, positions: 40, races: 200 }

/** Under the rate limit, each acquisition of a key takes two seconds. */
const rateLimitedSizes = { contenders: 10, acquisitions: 20, positions: 10, races: 20 }

/** The core retries throttled requests for a lock, but many conformance tests call the backend directly. */
const waitingOutRateLimit = (backend: Backend): Effect.Effect<Backend, never, Scope.Scope> =>
  isRateLimited(backend)
    ? LockBackend.make({
      ...backend,
      tryAcquire: retryThrottled(backend.tryAcquire),
      renew: retryThrottled(backend.renew),
      release: retryThrottled(backend.release)
    })
    : Effect.succeed(backend)

const retryThrottled =
  <Request extends { readonly budget: Duration.Duration }, A>(
    send: (request: Request) => Effect.Effect<A, LockBackendError>,
    retries = 8
  ) =>
  (request: Request): Effect.Effect<A, LockBackendError> =>
    Effect.catch(Effect.suspend(() => send(request)), (error) => {
      if (error.reason._tag !== "Throttled" || retries === 0) return Effect.fail(error)
      // A request that got a 503 may have been applied. The tests allow for a resent request only if it was slow.
      const pause = Option.getOrElse(error.reason.retryAfter, () => Duration.times(request.budget, 0.35))
      return Effect.delay(retryThrottled(send, retries - 1)(request), pause)
    })
