/**
 * Laws about the longest owner id and the longest cooldown that a backend must accept. Scheduled jobs use both.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import * as Scope from "effect/Scope"
import type { Holder } from "../../Holder.ts"
import { closedBy } from "../../LockBackend.ts"
import type { Law } from "../Law.ts"
import { expectBreakNow, releaseWithCooldown } from "./cooldown.ts"
import { describeHolders } from "./format.ts"
import { law } from "./law.ts"
import type { Check, Probe } from "./probe.ts"
import * as needs from "./requirements.ts"

export const limits: ReadonlyArray<Law> = [
  law(
    "limits/longest-owner-id",
    "an owner id of 57 characters is kept whole, and differs from ids with another first or last character",
    function*(probe) {
      const { first, second } = probe
      const key = yield* probe.freshKey
      const middle = (yield* probe.freshOwnerId).padStart(maxOwnerIdLength - 2, "-abcdefghijklmnopqrstuvwxyz-")
      const [ownerId, next] = [`a${middle}a`, `a${middle}b`]
      const others = [`b${middle}a`, `a${middle}c`]
      const why = "the owner id differs from the holder's in one character"
      const grant = yield* probe.grant(first, key, { ownerId })
      for (const other of others) {
        const { holders } = yield* probe.expectRefused(second, key, { ownerId: other }, why)
        yield* probe.expect(holders[0]?.ownerId === ownerId, `the holder ${ownerId}`, describeHolders(holders))
        yield* probe.expectLost(second, grant, ["Gone", "Taken"], why, { ownerId: other })
        yield* probe.expectNotHeld(second, key, other, Option.none(), why)
        if (second.break !== undefined) yield* expectBreakNow(probe, key, other, "NotHeld", why)
      }
      yield* probe.expectHeldBy(second, key, ownerId, "only other owner ids were released")
      const renewed = yield* probe.expectRenewed(first, grant, "it is held")
      const waiter = { ownerId: next, willWait: true }
      yield* probe.expectRefused(second, key, waiter, why)
      yield* probe.expectReleased(first, renewed)
      const last = yield* probe.grantWithinSlack(second, key, waiter, "only other owner ids were released")
      yield* probe.expectHeldBy(first, key, next, "it has waited")
      const { closes = false } = first.capabilities
      const cooldownOwner = closes ? closedBy(next) : next
      if (closes) {
        yield* releaseWithCooldown(probe, last, probe.longTtl, second)
        yield* probe.expectHeldBy(first, key, cooldownOwner, "it is in a cooldown")
      }
      if (first.break === undefined) return
      if (closes) yield* expectBreakNow(probe, key, closedBy(ownerId), "NotHeld", why)
      yield* expectBreakNow(probe, key, cooldownOwner, "Broken", "the owner id was seen")
    }
  ),

  law(
    "limits/longest-cooldown",
    "a lock can have a cooldown of 29 days, and then be broken, taken and given another",
    function*(probe) {
      const key = yield* probe.freshKey
      for (const [closer, other] of [[probe.first, probe.second], [probe.second, probe.first]] as const) {
        const grant = yield* probe.grant(closer, key)
        const ownerId = closedBy(grant.ownerId)
        yield* Scope.addFinalizer(probe.scope, removeCooldown(probe, key, grant.ownerId))
        const { sentAt } = yield* releaseWithCooldown(probe, grant, maxCooldown, closer)
        // 29 days overflow a 32-bit timer, which then fires at once. Wait, so that a backend with this bug has time to
        // end the cooldown.
        if (closer === probe.first) yield* probe.pass(probe.ttl)
        const { holders } = yield* probe.expectRefused(other, key, {}, "it is in a cooldown for 29 days")
        yield* probe.expectHeldBy(other, key, ownerId, "it is in a cooldown for 29 days")
        for (const holder of [...holders, ...(yield* probe.inspect(other, key))]) {
          yield* expectFullCooldown(probe, holder, sentAt)
        }
        yield* expectBreakNow(probe, key, ownerId, "Broken", "the owner id was seen")
      }
    },
    // The law needs `break` to clean up, or its lock would stay unavailable for 29 days.
    (environment) => needs.cooldown(environment) ?? needs.breaking(environment)
  )
]

/** The longest owner id. During a cooldown it is stored with the prefix `closed:`, which makes 64 characters. */
export const maxOwnerIdLength = 57
/** The longest cooldown that a backend must accept. It stays below Memcached's limit of 30 days for a ttl. */
const maxCooldown = Duration.days(29)

/** Expects `remaining` to be about 29 days minus the time since `sentAt`, or more. A backend need not report it. */
const expectFullCooldown = (probe: Probe, { remaining }: Holder, sentAt: number): Check =>
  Effect.flatMap(probe.elapsed, (now) => {
    if (Option.isNone(remaining)) return Effect.void
    const inexact = Duration.sum(probe.first.capabilities.ttlGranularity, probe.environment.expirySlack)
    const minMillis = Duration.toMillis(maxCooldown) - (now - sentAt) - Math.max(Duration.toMillis(inexact), 1)
    const isEnough = Duration.toMillis(remaining.value) >= minMillis
    return probe.expect(isEnough, "29 days of cooldown", `${Duration.format(remaining.value)} remaining`)
  })

/**
 * Ends the law's 29-day cooldown by breaking the lock. It first sends a plain release, so that a delayed request cannot
 * start the cooldown afterwards.
 */
const removeCooldown = (probe: Probe, key: string, ownerId: string): Effect.Effect<void> =>
  Effect.gen(function*() {
    const { budget } = probe.environment
    yield* Effect.exit(probe.release(probe.first, key, ownerId, Option.none()))
    const holders = yield* Effect.orElseSucceed(probe.inspect(probe.first, key), () => [])
    // A faulty backend may have truncated our owner id, so also call `break` with each id that `inspect` reports.
    for (const seenOwner of new Set([closedBy(ownerId), ...holders.map((holder) => holder.ownerId)])) {
      yield* Effect.exit(probe.first.break!({ key, ownerId: seenOwner, now: true, budget }))
    }
  })
