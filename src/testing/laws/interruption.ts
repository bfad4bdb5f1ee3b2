/**
 * Laws about interrupted callers. Each law repeats a call many times, and interrupts it at a different point each time.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Fiber from "effect/Fiber"
import * as Option from "effect/Option"
import * as Scheduler from "effect/Scheduler"
import type { Law } from "../Law.ts"
import { drive, driveFiber, endsWithin, unlessOutage } from "./drive.ts"
import { law } from "./law.ts"
import type { Check, Probe } from "./probe.ts"
import * as needs from "./requirements.ts"

export const interruption: ReadonlyArray<Law> = [
  law(
    "interruption/acquire",
    "a tryAcquire that is interrupted at any point and then released leaves nothing behind",
    function*(probe) {
      const keys: Array<string> = []
      yield* interruptEverywhere(probe, (interrupt) =>
        Effect.gen(function*() {
          const key = yield* probe.freshKey
          const ownerId = yield* probe.freshOwnerId
          yield* interrupt(probe.attempt(probe.first, key, { ownerId, ttl: probe.lateTtl, willWait: true }))
          yield* probe.release(probe.first, key, ownerId, Option.none())
          keys.push(key)
        }))
      yield* expectAllFree(probe, keys)
    }
  ),

  law(
    "interruption/renew",
    "a renewal that is interrupted at any point does not end the lease",
    function*(probe) {
      const key = yield* probe.freshKey
      const grant = yield* probe.grant(probe.first, key)
      yield* interruptEverywhere(probe, (interrupt) => interrupt(probe.renew(probe.first, grant)))
      yield* probe.expectHeldBy(probe.second, key, grant.ownerId, "its renewals were only interrupted")
      yield* probe.expectRefused(probe.second, key)
    }
  ),

  law("interruption/release", "a release that is interrupted at any point can be sent again", function*(probe) {
    yield* interruptEverywhere(probe, (interrupt) =>
      Effect.gen(function*() {
        const key = yield* probe.freshKey
        const { ownerId, handle } = yield* probe.grant(probe.first, key)
        const release = probe.release(probe.first, key, ownerId, Option.some(handle))
        yield* interrupt(release)
        yield* release
        yield* probe.grantWithinSlack(probe.second, key, {}, "it was released")
      }))
  }),

  law(
    "interruption/await-turn",
    "an awaitTurn that is interrupted at any point does not swallow a wake-up",
    function*(probe) {
      const key = yield* probe.freshKey
      const holder = yield* probe.grant(probe.first, key)
      const stayer = yield* probe.addWaiter(probe.first, key)
      const staying = yield* Effect.forkIn(stayer.awaitTurn, probe.scope, { startImmediately: true })
      yield* interruptEverywhere(probe, (interrupt) =>
        Effect.gen(function*() {
          const quitter = yield* probe.addWaiter(probe.second, key)
          yield* interrupt(quitter.awaitTurn)
          yield* probe.release(probe.second, key, quitter.ownerId, Option.none())
        }))
      yield* probe.expectReleased(probe.first, holder)
      yield* driveFiber(probe, staying, Duration.seconds(10), "awaitTurn of the waiter that stayed to end")
    },
    needs.awaitTurn
  )
]

/**
 * Runs `body` repeatedly, with an `interrupt` function that interrupts a call at a later point each time: before the
 * fiber's first operation, before its second, and so on, until the call completes or `environment.positions` is
 * reached. The last runs interrupt the call after a few milliseconds, while a reply may be in flight.
 */
export const interruptEverywhere = (
  probe: Probe,
  body: (interrupt: (self: Effect.Effect<unknown, unknown>) => Check) => Check
): Check =>
  Effect.gen(function*() {
    let reached = true
    for (let position = 1; reached && position <= probe.environment.positions; position++) {
      yield* body((self) =>
        Effect.map(interruptAtOperation(probe, position, self), (interrupted) => {
          reached = interrupted
        })
      )
    }
    for (const millis of [0, 1, 2, 5, 10]) yield* body((self) => interruptAfter(probe, millis, self))
  })

/**
 * Expects every key to be free. On some backends, a delayed attempt can still take the lock after its caller has sent
 * the release. On those, this first waits one ttl for such a lock to expire.
 */
export const expectAllFree = (probe: Probe, keys: ReadonlyArray<string>): Check =>
  Effect.gen(function*() {
    if (probe.first.capabilities.lateWrites === "untilTtl") yield* probe.pass(probe.ttl)
    for (const key of keys) {
      yield* unlessOutage(
        probe,
        probe.grantWithinSlack(probe.second, key, {}, "its caller was interrupted and gave up")
      )
    }
  })

// How long `interruptAtOperation` waits for a call to end. A call that is still blocked then is interrupted anyway.
const replyTimeout = Duration.seconds(1)

// Interrupts `self` before its fiber's operation number `position`. Returns whether the fiber got that far.
const interruptAtOperation = (
  probe: Probe,
  position: number,
  self: Effect.Effect<unknown, unknown>
): Check<boolean> =>
  Effect.gen(function*() {
    const scheduler = yield* Scheduler.Scheduler
    let target: Fiber.Fiber<unknown, unknown> | undefined
    let operations = 0
    const interrupting: Scheduler.Scheduler = {
      executionMode: scheduler.executionMode,
      makeDispatcher: () => scheduler.makeDispatcher(),
      // Called before every operation of every fiber.
      shouldYield: (fiber) => {
        if (fiber === target && ++operations === position) fiber.interruptUnsafe()
        return scheduler.shouldYield(fiber)
      }
    }
    const fiber = yield* Effect.forkIn(
      Effect.withFiber((fiber) => {
        target = fiber
        return Effect.provideService(self, Scheduler.Scheduler, interrupting)
      }),
      probe.scope,
      { startImmediately: true }
    )
    const hasEnded = yield* endsWithin(probe, fiber, replyTimeout)
    const reached = operations >= position
    if (!hasEnded) yield* interruptedInTime(probe, fiber)
    return reached
  })

const interruptAfter = (probe: Probe, millis: number, self: Effect.Effect<unknown, unknown>): Check =>
  Effect.gen(function*() {
    const fiber = yield* Effect.forkIn(self, probe.scope, { startImmediately: true })
    if (millis > 0) yield* probe.pass(Duration.millis(millis))
    yield* interruptedInTime(probe, fiber)
  })

const interruptedInTime = (probe: Probe, fiber: Fiber.Fiber<unknown, unknown>): Check =>
  drive(probe, Fiber.interrupt(fiber), Duration.seconds(15), "an interrupted call to end")
