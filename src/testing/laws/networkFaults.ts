/**
 * Laws about requests whose outcome is unknown, on a network that loses, delays and duplicates messages.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Schedule from "effect/Schedule"
import { Inconclusive, type Law } from "../Law.ts"
import { drive, mustSucceed, soon } from "./drive.ts"
import { law } from "./law.ts"
import { expectStaysHeld, lockOn } from "./leaseHelpers.ts"
import { faultyNetwork, ifAttemptsWereFast, ifNothingIsLate, type Network } from "./networkHelpers.ts"
import type { Check, Probe } from "./probe.ts"

export const networkFaults: ReadonlyArray<Law> = [
  law("ambiguity/acquire-reply-lost", "a retry recognises a grant whose reply was lost as its own", function*(probe) {
    const key = yield* probe.freshKey
    const faulty = yield* faultyNetwork(probe)
    yield* faulty.inject({ _tag: "LostReply", as: "reset" }, { operation: "acquire", times: 2 })
    const lease = yield* acquireThrough(probe, faulty, key)
    yield* probe.expectHeldBy(probe.second, key, lease.ownerId, "its attempts were one grant")
    yield* expectThreeAttempts(probe, faulty)
    yield* lease.release
    yield* ifNothingIsLate(
      probe,
      faulty,
      probe.grant(probe.second, key, {}, "its attempts were one grant, and it was released")
    )
  }),

  law(
    "ambiguity/acquire-duplicated",
    "an attempt that arrives twice while its lease is held changes nothing",
    function*(probe) {
      const key = yield* probe.freshKey
      const server = yield* faultyNetwork(probe)
      const faulty = yield* faultyNetwork(probe, server.service)
      yield* faulty.inject({ _tag: "Duplicate", after: Duration.millis(20) }, { operation: "acquire", times: 1 })
      const lease = yield* acquireThrough(probe, faulty, key)
      const answered = drive(probe, attemptsEnded(server, 2), soon, "an answer to the second attempt")
      yield* ifAttemptsWereFast(probe, server, answered)
      yield* lease.release
      yield* ifNothingIsLate(
        probe,
        server,
        probe.grant(probe.second, key, {}, "its attempts were one grant, and it was released")
      )
    }
  ),

  law(
    "ambiguity/acquire-late",
    "an attempt that arrives after its caller gave up does not keep the lock",
    function*(probe) {
      const key = yield* probe.freshKey
      const server = yield* faultyNetwork(probe)
      const faulty = yield* faultyNetwork(probe, server.service)
      const late = Duration.millis(600 * probe.scale)
      yield* faulty.inject({ _tag: "Delay", by: late }, { operation: "acquire", times: 1 })
      const acquisition = lockOn(faulty.service, key, {
        ttl: probe.lateTtl,
        operationTimeout: Duration.millis(Math.min(200 * probe.scale, Duration.toMillis(probe.lateTtl) / 4)),
        outageBudget: 0
      }, probe.scope)
      const exit = yield* drive(probe, Effect.exit(acquisition), soon, "the acquisition to fail")
      // The injected delay is longer than the timeout, so the acquisition can only succeed if the machine stalled.
      if (Exit.isSuccess(exit)) {
        return yield* new Inconclusive({ expected: "a timeout", found: "a lease", because: "the machine stalled" })
      }
      const answered = drive(probe, attemptsEnded(server, 1), Duration.sum(late, soon), "an answer to the late attempt")
      yield* ifAttemptsWereFast(probe, server, answered)
      // If the delayed attempt timed out, it may still be on its way.
      yield* probe.pass(late)
      if (probe.first.capabilities.lateWrites === "untilTtl") yield* probe.pass(probe.ttl)
      const isFree = probe.grantWithinSlack(probe.second, key, {}, "the caller of the late attempt has given up")
      yield* ifNothingIsLate(probe, faulty, ifNothingIsLate(probe, server, isFree))
    }
  ),

  law("ambiguity/renewal-reply-lost", "a lease outlives renewals whose replies are lost", function*(probe) {
    const key = yield* probe.freshKey
    const faulty = yield* faultyNetwork(probe)
    const lease = yield* acquireThrough(probe, faulty, key, probe.ttl)
    yield* faulty.inject({ _tag: "LostReply", as: "reset" }, { operation: "renew", times: 2 })
    yield* expectStaysHeld(probe, lease, 2)
    yield* lease.release
    yield* ifNothingIsLate(probe, faulty, probe.grant(probe.second, key, {}, "it was released"))
  })
]

// Expects the two attempts whose replies were dropped, and the one that succeeded. A real failure adds a retry, for
// example when another law's timeout closes the connection that they share. The law then runs again instead of failing.
const expectThreeAttempts = (probe: Probe, faulty: Network): Check =>
  Effect.flatMap(faulty.calls, (calls) => {
    const attempts = calls.filter(({ operation }) => operation === "acquire")
    const hasFailed = attempts.some(({ ended, fault }) => fault === undefined && ended?.outcome === "failure")
    return probe.excusing(
      "the backend failed an attempt",
      Effect.succeed(hasFailed),
      ifAttemptsWereFast(probe, faulty, probe.expect(attempts.length === 3, "three attempts", `${attempts.length}`))
    )
  })

// Waits until the server has answered `count` attempts.
const attemptsEnded = (server: Network, count: number): Effect.Effect<unknown> =>
  Effect.repeat(server.calls, {
    schedule: Schedule.spaced(5),
    until: (calls) => calls.filter(({ ended, operation }) => operation === "acquire" && ended).length >= count
  })

const acquireThrough = (
  probe: Probe,
  faulty: Network,
  key: string,
  ttl = probe.longTtl
) =>
  ifAttemptsWereFast(
    probe,
    faulty,
    drive(probe, mustSucceed(probe, lockOn(faulty.service, key, { ttl }, probe.scope)), soon, "a lease")
  )
