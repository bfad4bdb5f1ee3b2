/** No law of the port blames a correct backend because the machine stood still for longer than a short lease lasts. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Logger } from "effect"
import { LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { BackendLaws } from "effect-lock/testing"
import { virtualTime } from "effect-lock/testing/vitest"
import { TestClock } from "effect/testing"
import { sized } from "../support/size.ts"

const ttl = Duration.seconds(1)
const stall = TestClock.adjust(Duration.times(ttl, 2.5))

/** The machine stands still once: before a request or before its reply, whichever is the `nth` of these moments. */
const stalledAt = (nth: number) =>
  Effect.gen(function*() {
    const store = yield* Memory.makeStore()
    let moments = 0
    const moment = Effect.suspend(() => ++moments === nth ? stall : Effect.void)
    const slow = <Request, A, E>(verb: (request: Request) => Effect.Effect<A, E>) => (request: Request) =>
      Effect.tap(Effect.andThen(moment, verb(request)), moment)
    const make = (namespace = "") =>
      Effect.flatMap(Memory.make({ store, namespace }), (real) =>
        LockBackend.make({
          ...real,
          tryAcquire: slow(real.tryAcquire),
          renew: slow(real.renew),
          release: slow(real.release),
          inspect: slow(real.inspect),
          break: slow(real.break!)
        }))
    const environment = BackendLaws.LawEnvironment.make({
      ...virtualTime,
      ttl,
      first: yield* make(),
      second: yield* make(),
      withNamespace: make,
      contenders: 3,
      acquisitions: 6,
      positions: 2
    })
    return { environment, hasStalled: () => moments >= nth }
  })

describe("a machine that stands still breaks no law", () => {
  for (const law of BackendLaws.portLaws) {
    it.effect(law.id, () =>
      Effect.gen(function*() {
        const complaints: Array<string> = []
        for (let nth = 1; nth <= sized({ whole: 40, sample: 8 }); nth++) {
          const { environment, hasStalled } = yield* stalledAt(nth)
          if (law.inapplicable(environment) !== undefined) break
          yield* law.check.pipe(
            Effect.provideService(BackendLaws.LawEnvironment, environment),
            Effect.catch(({ message }) => Effect.sync(() => complaints.push(`at ${nth}: ${message}`)))
          )
          if (!hasStalled()) break
        }
        assert.deepStrictEqual(complaints, [])
      }).pipe(Effect.provide(Logger.layer([]))))
  }

  for (const law of BackendLaws.leaseLaws.filter(({ id }) => id.startsWith("lease/lost-when-"))) {
    it.effect(`${law.id}, if the lease expires before a renewal is answered`, () =>
      Effect.gen(function*() {
        const { environment } = yield* stalledAt(0)
        let slowKey: string | undefined
        const first = yield* LockBackend.make({
          ...environment.first,
          renew: (request) =>
            (slowKey ??= request.key) === request.key ? Effect.never : environment.first.renew(request)
        })
        yield* Effect.provideService(law.check, BackendLaws.LawEnvironment, { ...environment, first })
        assert.isDefined(slowKey)
      }).pipe(Effect.provide(Logger.layer([]))))
  }
})
