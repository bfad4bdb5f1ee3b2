/** The memory backend with some operations replaced, and a count of the calls. */
import { Effect, Layer } from "effect"
import { LockBackend, LockBackendError, Unreachable } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { operationsWith } from "./backends/operations.ts"

export type Service = LockBackend["Service"]
export type Verb = "acquire" | "renew" | "release"

export interface Sent {
  readonly verb: Verb
  readonly ownerId: string
  readonly at: number
}

/** `replace` sees the real verbs and gives those to use instead. */
export const backend = (replace: (real: Service, sent: Array<Sent>) => Partial<Service> = () => ({})) =>
  Effect.gen(function*() {
    const store = Memory.makeStoreUnsafe()
    const real = yield* Memory.make({ store })
    const sent: Array<Sent> = []
    const replaced = { ...real, ...replace(real, sent) }
    const noted = (verb: Verb, ownerId: string) =>
      Effect.clockWith((clock) =>
        Effect.sync(() => {
          sent.push({ verb, ownerId, at: clock.currentTimeMillisUnsafe() })
        })
      )
    const service = yield* LockBackend.make({
      ...replaced,
      tryAcquire: (request) => Effect.andThen(noted("acquire", request.ownerId), replaced.tryAcquire(request)),
      renew: (request) => Effect.andThen(noted("renew", request.ownerId), replaced.renew(request)),
      release: (request) => Effect.andThen(noted("release", request.ownerId), replaced.release(request))
    })
    // After a failed test the clock stands still, and the layer would wait for ever for its pending requests.
    yield* Effect.addFinalizer(() =>
      Effect.clockWith((clock) => "adjust" in clock ? Effect.forkDetach(TestClock.adjust("1 hour")) : Effect.void)
    )
    return {
      store,
      real,
      service,
      sent,
      layer: Layer.succeed(LockBackend, service),
      provide: Effect.provideService(LockBackend, service),
      count: (verb: Verb) => sent.filter((each) => each.verb === verb).length,
      /** The key's holders, from the real backend. */
      holder: (key: string) => operations(real, { key, budget: real.capabilities.minTtl }).holder
    }
  })

export const unreachable = (operation: LockBackendError["operation"], key = "k"): LockBackendError =>
  new LockBackendError({ backend: "test", operation, key, reason: new Unreachable({ detail: "ECONNRESET" }) })

/** Takes the key from its holder, as another process would. */
export const steal = (real: Service, key: string) =>
  Effect.gen(function*() {
    const { breakLock, holders } = operations(real, { key, budget: real.capabilities.minTtl })
    for (const ownerId of yield* holders) yield* breakLock(ownerId, true)
    return yield* hold(real, key, "thief")
  })

const day = 3_600_000 * 24
const operations = operationsWith({ ttl: day, budget: "1 second" })

/** Holds the key as another process would, for longer than any test. */
export const hold = (real: Service, key: string, ownerId: string, ttl = day) =>
  Effect.gen(function*() {
    const { acquire, release } = operations(real, { key, ttl })
    const { handle } = yield* acquire(ownerId, { metadata: { who: ownerId } })
    return { release: release(ownerId, handle) }
  })
