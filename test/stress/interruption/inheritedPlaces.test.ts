/** Interruption at every operation of three waiters, each of which passes its owner id to the next. */
import { assert, it } from "@effect/vitest"
import { Deferred, Effect } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { heldKeys, interruptAtEveryYield, traces, type World } from "../../support/interruptions.ts"
import { hold, type Service } from "../../support/stubBackend.ts"

it.live("an owner id that passes on is released once, after its last attempt, wherever its callers are interrupted", () =>
  Effect.gen(function*() {
    let requests: Array<{ readonly verb: "acquire" | "release"; readonly ownerId: string }> = []
    let refusals: Array<Deferred.Deferred<void>> = []
    let inherited = 0

    const prepare = ({ service, store }: World) => {
      requests = []
      refusals = Array.from({ length: 3 }, () => Deferred.makeUnsafe<void>())
      const { release, tryAcquire } = service
      const observed: Partial<Service> = {
        sharesPlaces: true,
        tryAcquire: (request) => {
          const attempts = requests.filter(({ verb }) => verb === "acquire")
          if (attempts.at(-1)?.ownerId === request.ownerId) inherited++
          requests.push({ verb: "acquire", ownerId: request.ownerId })
          return Effect.tap(tryAcquire(request), Deferred.succeed(refusals[attempts.length]!, undefined))
        },
        release: (request) => {
          requests.push({ verb: "release", ownerId: request.ownerId })
          return release(request)
        }
      }
      Object.assign(service, observed)
      return Effect.orDie(Effect.scoped(Effect.flatMap(Memory.make({ store }), (other) => hold(other, "k", "other"))))
    }
    // Each waiter gives up after one refusal.
    const waiters = ({ service }: World) =>
      Effect.forEach(refusals, (refusal) => Effect.raceFirst(Lock.guard(Effect.void, "k"), Deferred.await(refusal)), {
        concurrency: "unbounded"
      }).pipe(Effect.provideService(LockBackend, service))
    const isReleasedLast = (id: string) =>
      /^(acquire,)+release$/.test(requests.filter(({ ownerId }) => ownerId === id).map(({ verb }) => verb).join())
    const isWrong = (world: World) =>
      !requests.every(({ ownerId }) => isReleasedLast(ownerId)) || heldKeys(world) !== 1 ||
      traces(world).some((count) => count > 0)

    const { interrupted, leaked } = yield* interruptAtEveryYield(waiters, isWrong, prepare)
    assert.strictEqual(leaked, 0)
    assert.isAtLeast(interrupted, 200)
    assert.isAtLeast(inherited, 100)
  }))
