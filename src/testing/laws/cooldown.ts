/**
 * Laws about the cooldown: the time after a release in which nobody can take the lock.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import { closedBy } from "../../LockBackend.ts"
import type { Law } from "../Law.ts"
import { law } from "./law.ts"
import type { Check, Grant, Period, Probe } from "./probe.ts"
import * as needs from "./requirements.ts"

export const cooldown: ReadonlyArray<Law> = [
  law(
    "closed/nobody-before",
    "a lock released with closedFor is granted to no one, not even its last holder, until that time has passed",
    function*(probe) {
      const key = yield* probe.freshKey
      const grant = yield* probe.grant(probe.first, key)
      const cooldownOwner = yield* releaseWithCooldown(probe, grant, probe.ttl)
      yield* probe.expectRefusedDuring(probe.second, key, cooldownOwner, "it is in a cooldown")
      yield* probe.expectRefusedDuring(probe.first, key, cooldownOwner, "it is in a cooldown for its last holder too")
      yield* probe.pass(probe.ttl)
      yield* probe.grantWithinSlack(probe.second, key, {}, "its cooldown is over")
    },
    needs.cooldown
  ),

  law(
    "closed/stays-so",
    "a late request of the last holder neither ends nor extends a cooldown",
    function*(probe) {
      const key = yield* probe.freshKey
      const grant = yield* probe.grant(probe.first, key)
      const cooldownOwner = yield* releaseWithCooldown(probe, grant, probe.ttl)
      yield* probe.expectLost(probe.first, grant, ["Gone", "Taken"], "it was released")
      yield* probe.expectNotHeld(probe.second, key, grant.ownerId, Option.some(grant.handle), "it was released")
      yield* probe.expectNotHeld(probe.first, key, grant.ownerId, Option.none(), "it was released")
      yield* probe.expectRefusedDuring(probe.second, key, cooldownOwner, "it is in a cooldown")
      yield* probe.pass(probe.ttl)
      yield* probe.grantWithinSlack(probe.second, key, {}, "its cooldown is over")
    },
    needs.cooldown
  ),

  law(
    "closed/after-unanswered-attempt",
    "a cooldown holds if an attempt arrived twice, and a later release of its owner id neither ends nor extends it",
    function*(probe) {
      const key = yield* probe.freshKey
      const grant = yield* probe.grant(probe.first, key)
      const { ownerId } = grant
      yield* probe.grant(probe.first, key, { ownerId }, "its owner id holds it")
      // A second release must not restart the cooldown. Send it more than `expirySlack` after the first one. Otherwise
      // a restart would delay the cooldown's end too little for this law to notice.
      const half = Duration.times(probe.ttl, 0.5)
      const late = Duration.sum(half, probe.environment.expirySlack)
      const cooldownOwner = yield* releaseWithCooldown(probe, grant, Duration.sum(late, half))
      yield* probe.expectRefusedDuring(probe.first, key, cooldownOwner, "it is in a cooldown for a late attempt too", {
        ownerId
      })
      yield* probe.pass(late)
      yield* probe.expectNotHeld(probe.first, key, ownerId, Option.none(), "it was released")
      yield* probe.expectRefusedDuring(probe.second, key, cooldownOwner, "it is in a cooldown")
      yield* probe.pass(half)
      yield* probe.grantWithinSlack(probe.second, key, {}, "its cooldown is over")
    },
    needs.cooldown
  ),

  law(
    "closed/dead-id-is-refused",
    "an owner id that was retired during its cooldown is refused when the cooldown is over",
    function*(probe) {
      const key = yield* probe.freshKey
      const grant = yield* probe.grant(probe.first, key)
      const { ownerId } = grant
      yield* releaseWithCooldown(probe, grant, probe.ttl)
      const retired = yield* probe.retire(
        probe.expectNotHeld(probe.first, key, ownerId, Option.none(), "it was released")
      )
      yield* probe.pass(Duration.sum(probe.ttl, probe.environment.expirySlack))
      yield* probe.expectRefusedDuring(probe.second, key, retired, "the owner id was released", { ownerId })
      yield* probe.grantWithinSlack(probe.second, key, {}, "only a released owner id asked for it")
    },
    (environment) => needs.cooldown(environment) ?? needs.tombstones(environment)
  ),

  law(
    "closed/longer-than-the-ttl",
    "a cooldown lasts as long as requested, whatever the lock's ttl was",
    function*(probe) {
      const key = yield* probe.freshKey
      const grant = yield* probe.grant(probe.first, key, { ttl: probe.ttl })
      const cooldownOwner = yield* probe.inTime(grant, releaseWithCooldown(probe, grant, Duration.times(probe.ttl, 2)))
      yield* probe.pass(Duration.times(probe.ttl, 1.25))
      yield* probe.expectRefusedDuring(probe.second, key, cooldownOwner, "it is in a cooldown")
      yield* probe.pass(Duration.times(probe.ttl, 0.75))
      yield* probe.grantWithinSlack(probe.second, key, {}, "its cooldown is over")
    },
    needs.cooldown
  ),

  law(
    "closed/tokens-grow",
    "the grant after a cooldown has a larger fencing token than the grant before it",
    function*(probe) {
      const key = yield* probe.freshKey
      const before = yield* probe.grant(probe.first, key)
      yield* releaseWithCooldown(probe, before, probe.ttl)
      yield* probe.pass(probe.ttl)
      const after = yield* probe.grantWithinSlack(probe.second, key, {}, "its cooldown is over")
      const [old, next] = [Option.getOrThrow(before.token), Option.getOrThrow(after.token)]
      yield* probe.expect(next > old, `a token above ${old}`, String(next))
    },
    (environment) => needs.cooldown(environment) ?? needs.tokens(environment)
  ),

  law(
    "closed/break-opens",
    "inspect shows who started a cooldown, and break ends it",
    function*(probe) {
      const key = yield* probe.freshKey
      const grant = yield* probe.grant(probe.first, key)
      yield* releaseWithCooldown(probe, grant, probe.longTtl)
      const ownerId = closedBy(grant.ownerId)
      yield* probe.expectHeldBy(probe.second, key, ownerId, "it is in a cooldown")
      yield* expectBreakNow(probe, key, ownerId, "Broken", "the owner id was seen")
      yield* probe.grant(probe.second, key, {}, "it was broken")
    },
    (environment) => needs.cooldown(environment) ?? needs.breaking(environment)
  )
]

/** Releases a grant with a cooldown, so that nobody can take the lock for `ttl`. Returns the cooldown's period. */
export const releaseWithCooldown = (
  probe: Probe,
  { handle, key, ownerId }: Grant,
  ttl: Duration.Duration,
  service = probe.first
): Check<Period> =>
  Effect.gen(function*() {
    const sentAt = yield* probe.elapsed
    const release = probe.release(service, key, ownerId, Option.some(handle), false, ttl)
    yield* probe.expectReleasedReply(release, "the grant is held")
    return { sentAt, ttl }
  })

/** Breaks the lock at once (`now: true`), and checks that the reply equals `expected`. */
export const expectBreakNow = (
  probe: Probe,
  key: string,
  ownerId: string,
  expected: "Broken" | "NotHeld",
  why: string
): Check =>
  Effect.flatMap(
    probe.expectReply(probe.second.break!({ key, ownerId, now: true, budget: probe.environment.budget })),
    (reply) => probe.expect(reply === expected, `${expected} (${why})`, reply)
  )
