/** A lease that passes from one caller of a process to the next, on every backend, where a user asks for it. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Logger, Option, Stream } from "effect"
import { type Lease, LockBackend, withLock } from "effect-lock"
import { backendsAndStores, isMissing } from "../support/everyBackend.ts"
import { immediately } from "../support/immediately.ts"

const callers = 16
const patient = { ttl: "5 minutes", operationTimeout: "1 minute" } as const

// It has the characters that are special in the names of some servers.
const namespace = "hand over/{1}:%2F*"

describe("hand-over on every backend", () => {
  for (const backend of backendsAndStores) {
    it.live.skipIf(isMissing(backend))(
      `callers on ${backend.name} pass the lock on without a request, and any tokens grow`,
      () =>
        Effect.gen(function*() {
          const make = yield* backend.start
          const real = yield* make(namespace)
          let requests = 0
          const counted = <Request, A, E>(verb: (request: Request) => Effect.Effect<A, E>) => (request: Request) =>
            Effect.suspend(() => {
              requests++
              return verb(request)
            })
          const service = yield* LockBackend.make({
            ...real,
            tryAcquire: counted(real.tryAcquire),
            renew: counted(real.renew),
            release: counted(real.release)
          })
          const leases: Array<Lease> = []
          const lease = Effect.tap(
            withLock("k", { ...patient, handOver: "1 minute" }),
            (lease) => Effect.sync(() => leases.push(lease))
          )
          yield* Effect.gen(function*() {
            const first = yield* lease
            const others = []
            for (let i = 1; i < callers; i++) {
              others.push(yield* Effect.forkDetach(Effect.scoped(lease), immediately))
            }
            yield* first.release
            yield* Effect.forEach(others, Fiber.join)
          }).pipe(Effect.scoped, Effect.provideService(LockBackend, service))
          assert.strictEqual(requests, 2)
          // Not before: on SQL, a lease whose token has been read is not handed over.
          const tokens = leases.flatMap(({ fencingToken }) => Option.toArray(fencingToken))
          const next = yield* Effect.provideService(withLock("k", patient), LockBackend, real)
          // A backend in another namespace lists this one too.
          const { listAllNamespaces } = yield* make("")
          const listed = listAllNamespaces === undefined ? undefined : yield* Stream.runCollect(listAllNamespaces())
          const cannotTell = ["memory", "memcached"].includes(backend.name)
          assert.deepStrictEqual(
            listed?.find(({ key }) => key === "k"),
            cannotTell ? undefined : { namespace, key: "k" }
          )
          if (real.capabilities.fencing.grade === "none") {
            return assert.lengthOf(tokens, 0)
          }
          assert.deepStrictEqual(
            tokens,
            Array.from({ length: callers }, (_, index) => tokens[0]! + BigInt(index))
          )
          assert.isTrue(Option.getOrThrow(next.fencingToken) > tokens.at(-1)!)
        }).pipe(Effect.provide(Logger.layer([])))
    )
  }
})
