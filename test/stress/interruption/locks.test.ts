/**
 * Interruption at every operation of an acquisition: a fiber made to yield between almost all of its runtime
 * operations is interrupted after the k-th yield, for every k, and nothing may stay locked.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Option, Schedule } from "effect"
import { Lock, LockBackend, withLock, withLockIfAvailable } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { immediately } from "../../support/immediately.ts"
import { heldKeys, interruptAtEveryYield, locked, traces } from "../../support/interruptions.ts"
import { sized } from "../../support/size.ts"
import { hold } from "../../support/stubBackend.ts"

describe("interruption at every operation", () => {
  let swept = 0

  it.live(
    "an interrupted withLock, guard or withLockIfAvailable of a free lock leaves nothing locked",
    () =>
      Effect.gen(function*() {
        let positions = 0
        for (
          const program of [
            Effect.scoped(Effect.andThen(withLock("k"), Effect.yieldNow)),
            Effect.yieldNow.pipe(Lock.guard("k")),
            Effect.scoped(Effect.andThen(withLockIfAvailable("k"), Effect.yieldNow)),
            Lock.scoped(Effect.flatMap(withLock("k"), (lease) => lease.guard(Effect.yieldNow))),
            Effect.scoped(Effect.flatMap(withLock("k"), (lease) => Effect.andThen(lease.renew, lease.release)))
          ]
        ) {
          const { interrupted, leaked } = yield* interruptAtEveryYield(
            ({ service }) => program.pipe(Effect.provideService(LockBackend, service)),
            locked
          )
          assert.strictEqual(leaked, 0)
          positions += interrupted
        }
        swept += positions
      })
  )

  it.live(
    "an interrupted waiter leaves only the other process's lock, and no queue entry",
    () =>
      Effect.gen(function*() {
        const { interrupted, leaked } = yield* interruptAtEveryYield(
          ({ service }) =>
            Effect.void.pipe(
              Lock.guard("k", { schedule: Schedule.spaced("1 millis") }),
              Effect.provideService(LockBackend, service)
            ),
          (world) => heldKeys(world) !== 1 || traces(world).some((count) => count > 0),
          ({ store }) =>
            Effect.flatMap(Memory.make({ store }), (other) => hold(other, "k", "other")).pipe(
              Effect.scoped,
              Effect.orDie
            )
        )
        assert.strictEqual(leaked, 0)
        swept += interrupted
      })
  )

  it.live("the next waiter is served when the waiter before it is interrupted", () =>
    Effect.gen(function*() {
      let served = 0
      const { interrupted, leaked } = yield* interruptAtEveryYield(
        ({ service }) =>
          Effect.gen(function*() {
            // The holder, the waiter that is interrupted, and a waiter that must be served in any case.
            const holder = yield* Effect.yieldNow.pipe(
              Effect.repeat({ times: 3 }),
              Lock.guard("k"),
              Effect.forkDetach(immediately)
            )
            const victim = yield* Effect.yieldNow.pipe(Lock.guard("k"), Effect.forkDetach(immediately))
            const next = yield* Effect.sync(() => served++).pipe(Lock.guard("k"), Effect.forkDetach(immediately))
            yield* Fiber.await(holder)
            yield* Fiber.interrupt(victim)
            yield* Fiber.await(next)
          }).pipe(Effect.uninterruptible, Effect.provideService(LockBackend, service)),
        locked
      )
      assert.strictEqual(leaked, 0)
      swept += interrupted
      assert.isAtLeast(served, 100)
    }))

  const renewing = (key: string) => Effect.scoped(Effect.flatMap(withLock(key), (lease) => lease.renew))
  const reading = Lock.guardRead(Effect.yieldNow, "k")
  for (
    const [name, calls, connections] of [
      ["callers that wait for one connection", [renewing("a"), renewing("b"), Lock.inspect("c")], 1],
      ["readers that ask together", [reading, reading, reading], undefined],
      ["readers and a writer on one connection", [reading, reading, renewing("k"), reading], 1]
    ] as const
  ) {
    it.live(`an interruption of ${name} leaves no lock and no connection taken`, () =>
      Effect.gen(function*() {
        const all = Effect.forEach(calls, Effect.asVoid<unknown, unknown, LockBackend>, { concurrency: "unbounded" })
        const { interrupted, leaked } = yield* interruptAtEveryYield(
          ({ service }) => Effect.provideService(all, LockBackend, service),
          locked,
          undefined,
          { connections, ...sized({ whole: {}, sample: { at: [[5, 1], [12, 6]] as const } }) }
        )
        assert.strictEqual(leaked, 0)
        assert.isAtLeast(interrupted, 50)
      }))
  }

  const minPositions = sized({ whole: 10_000, sample: 4000 })
  it(`the sweeps covered at least ${minPositions.toLocaleString("en")} positions`, () => {
    assert.isAtLeast(swept, minPositions)
  })

  it.live(
    "control: the same sweep finds the leak of an acquire that registers its release too late",
    () =>
      Effect.gen(function*() {
        const naive = (service: LockBackend["Service"]) =>
          Effect.scoped(Effect.gen(function*() {
            const ttl = Duration.seconds(30)
            const request = { key: "k", ownerId: "naive", ttl, metadata: {}, willWait: false, budget: ttl }
            yield* service.tryAcquire(request)
            yield* Effect.addFinalizer(() =>
              Effect.ignore(
                service.release({ key: "k", ownerId: "naive", handle: Option.none(), unanswered: true, budget: ttl })
              )
            )
            yield* Effect.yieldNow
          }))
        const { leaked } = yield* interruptAtEveryYield(({ service }) => naive(service), (world) => heldKeys(world) > 0)
        assert.isAtLeast(leaked, 10)
      })
  )
})
