/**
 * One caller that is 20 ms from a store's server, and a busy process that is next to it. `test:faults` runs it on NATS.
 */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Duration, Effect, Fiber } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import { backendAt, patient } from "../../../support/backends/storeLocks.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { relay } from "../../../support/servers/relay.ts"
import { chosenStores, nats, presentStores } from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"

type Guard = (work: Effect.Effect<unknown>, key: string) => Effect.Effect<unknown, unknown, LockBackend>

const lock: Guard = (work, key) => Lock.guard(work, key, patient)
const read: Guard = (work, key) => Lock.guardRead(work, key, patient)
const permit: Guard = (work, key) => Permits.make(key, 1, patient).withPermit(work)

const cases = [["the lock", lock, lock], ["a read lock", lock, read], ["a permit", permit, permit]] as const

// About 4 pass it. Without a reservation, all do.
const backlog = 60

for (const store of sized({ whole: chosenStores, sample: [nats] })) {
  const server = oncePerFile(store.start)

  describe.skipIf(!presentStores.includes(store))(`a distant caller on ${store.name}`, () => {
    for (const [what, busy, wanted] of cases) {
      it.live(`a distant caller gets ${what} before a backlog of ${backlog} nearby callers is served`, () =>
        Effect.gen(function*() {
          const { port } = yield* server
          const far = yield* backendAt(store.url((yield* relay(port, { distance: 20 })).port))
          yield* far.inspect({ key: what, budget: Duration.minutes(1) })
          const isBusy = yield* Deferred.make<void>()
          let [passed, isServed] = [0, false]
          const work = Effect.suspend(() => {
            if (isServed) return Effect.void
            passed++
            return Effect.andThen(Deferred.succeed(isBusy, undefined), Effect.sleep(400))
          })
          const others = yield* Effect.replicateEffect(
            Effect.suspend(() => isServed ? Effect.void : busy(work, what)),
            backlog,
            { concurrency: 3 }
          ).pipe(
            Effect.provideServiceEffect(LockBackend, backendAt(store.url(port))),
            Effect.forkChild
          )
          yield* Deferred.await(isBusy)
          yield* Effect.provideService(wanted(Effect.sync(() => isServed = true), what), LockBackend, far)
          yield* Fiber.join(others)
          assert.isBelow(passed, backlog)
        }))
    }
  })
}
