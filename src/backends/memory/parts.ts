/**
 * The backend operations for permits and read locks, which are called parts of a lock. While any part is held, a
 * placeholder owner holds the key itself. That keeps out callers that want the exclusive lock.
 */
import type * as Clock from "effect/Clock"
import * as Duration from "effect/Duration"
import type * as Fiber from "effect/Fiber"
import * as Option from "effect/Option"
import type { Holder } from "../../Holder.ts"
import { maxInspected, type Part, whole } from "../../internal/common/contract/parts.ts"
import { monotonicOf } from "../../Lease.ts"
import type * as LockBackend from "../../LockBackend.ts"
import { waiterOf } from "../../Status.ts"
import { fits, needsReservation, reservedFor, type Tally, tallyOf } from "../support/fairness/reservationRule.ts"
import * as Tombstones from "../support/tombstones.ts"
import * as Operations from "./operations.ts"
import { SharedGrant } from "./sharedGrant.ts"
import type { Space, Store } from "./store.ts"
import * as WaitQueue from "./waitQueue.ts"

type Caller = Pick<LockBackend.AcquireRequest, "key" | "ownerId" | "part">

/** Tries once to take permits or a read lock. */
export const tryAcquire = (
  store: Store,
  space: Space,
  clock: Clock.Clock,
  fiber: Fiber.Fiber<unknown, unknown>,
  request: LockBackend.AcquireRequest,
  part: Part
): LockBackend.Acquired | LockBackend.Held => {
  const { key, metadata, ownerId, ttl } = request
  const now = monotonicOf(clock)
  const grant = Operations.liveGrant(space, key, now)
  if (Tombstones.has(store.dead, ownerId, now)) return Operations.refusal(grant, now)
  const shared = grant instanceof SharedGrant ? grant : undefined
  let ownPart = shared?.parts.get(ownerId)
  if (ownPart?.draining === true) return Operations.refusal(grant, now)
  if (ownPart === undefined && !hasRoom(space, request, now)) {
    if (request.willWait) reserve(store, space, request, now)
    return Operations.refusal(grant, now)
  }
  const expiresAt = now + Duration.toMillis(ttl)
  if (ownPart === undefined) {
    ownPart = { ...Operations.makeGrant(store, clock, request, expiresAt), part }
    if (shared === undefined) Operations.storeGrant(space, key, new SharedGrant(ownPart), now)
    else shared.add(ownPart)
    cancelReservation(space, request)
    // The next waiter may fit into the permits that are still free.
    WaitQueue.wakeFitting(space.queues, key, fiber)
  }
  ownPart.metadata = metadata
  shared?.extend(ownPart, expiresAt)
  return { _tag: "Acquired", fencingToken: Option.some(BigInt(ownPart.token)), handle: ownPart.handle, grantedTtl: ttl }
}

/** Renews a holder's permits or read lock. */
export const renew = (
  space: Space,
  clock: Clock.Clock,
  { handle, key, ownerId, ttl }: LockBackend.RenewRequest
): LockBackend.Renewed | LockBackend.Lost => {
  const now = monotonicOf(clock)
  const grant = Operations.liveGrant(space, key, now)
  if (!(grant instanceof SharedGrant)) return { _tag: "Lost", reason: grant === undefined ? "Gone" : "Taken" }
  const ownPart = grant.parts.get(ownerId)
  if (ownPart === undefined || ownPart.handle !== handle || ownPart.draining) return { _tag: "Lost", reason: "Gone" }
  grant.extend(ownPart, now + Duration.toMillis(ttl))
  return { _tag: "Renewed", handle, grantedTtl: ttl }
}

/** Releases permits or a read lock, and wakes the first waiter whose request can now be granted. */
export const release = (
  store: Store,
  space: Space,
  clock: Clock.Clock,
  fiber: Fiber.Fiber<unknown, unknown>,
  { handle, key, ownerId, unanswered }: LockBackend.ReleaseRequest
): "Released" | "NotHeld" => {
  const now = monotonicOf(clock)
  Tombstones.add(store.dead, ownerId, !unanswered, now)
  const shared = sharedOf(space, key, now)
  const ownPart = shared?.parts.get(ownerId)
  const isHolder = ownPart !== undefined && (Option.isNone(handle) || handle.value === ownPart.handle)
  if (isHolder) removePart(space, key, shared!, ownerId)
  WaitQueue.wakeFitting(space.queues, key, fiber)
  return isHolder ? "Released" : "NotHeld"
}

/**
 * Frees another holder's permits or read lock, or forbids renewing them. Returns `undefined` if the key is free or held
 * exclusively.
 */
export const breakPart = (
  space: Space,
  clock: Clock.Clock,
  fiber: Fiber.Fiber<unknown, unknown>,
  { key, now: atOnce, ownerId }: LockBackend.BreakRequest
): "Draining" | "Broken" | "NotHeld" | undefined => {
  const shared = sharedOf(space, key, monotonicOf(clock))
  if (shared === undefined) return undefined
  const held = shared.parts.get(ownerId)
  if (held === undefined) return "NotHeld"
  if (!atOnce) {
    held.draining = true
    return "Draining"
  }
  removePart(space, key, shared, ownerId)
  WaitQueue.wakeFitting(space.queues, key, fiber)
  return "Broken"
}

/** Returns the key's exclusive holder, or else the holders of its permits and read locks. */
export const holdersOf = (space: Space, key: string, now: number): ReadonlyArray<Holder> => {
  const grant = Operations.liveGrant(space, key, now)
  if (!(grant instanceof SharedGrant)) return grant === undefined ? [] : [Operations.holderOf(grant, now)]
  return [...grant.parts.values()].slice(0, maxInspected).map((held) => ({
    ...Operations.holderOf(held, now),
    part: held.part
  }))
}

/**
 * Returns the holders, and the waiter for which permits are reserved. Other waiters are not listed, because the wait
 * queue stores no owner ids.
 */
export const statusOf = (space: Space, clock: Clock.Clock, key: string): LockBackend.StatusReply => {
  const now = monotonicOf(clock)
  const reservation = space.reservations.get(key)
  const wall = clock.currentTimeMillisUnsafe()
  return {
    holders: holdersOf(space, key, now),
    sums: sharedOf(space, key, now)?.sums,
    reservation: reservation !== undefined && reservation.until > now ? waiterOf(reservation, wall) : undefined
  }
}

/**
 * Whether the caller's request could be granted now. A request for an exclusive lock needs only a free key, and ignores
 * permits that are reserved for a waiter.
 */
export const hasRoom = (space: Space, { key, ownerId, part }: Caller, now: number): boolean => {
  const grant = Operations.liveGrant(space, key, now)
  if (part === undefined) return grant === undefined
  const reservation = space.reservations.get(key)
  const reservedForOther = reservation === undefined || reservation.until <= now || reservation.ownerId === ownerId
    ? undefined
    : reservation.part
  return grant === undefined
    ? fits(emptyTally, part, reservedForOther)
    : grant instanceof SharedGrant && fits(grant.tally, part, reservedForOther)
}

/** Reserves permits for a waiter, if later callers could otherwise starve it. A key has at most one reservation. */
export const reserve = (store: Store, space: Space, { key, ownerId, part = whole }: Caller, now: number): void => {
  if (Tombstones.has(store.dead, ownerId, now)) return
  const reservation = space.reservations.get(key)
  const isUnreserved = reservation === undefined || reservation.until <= now
  const mayReserve = reservation?.ownerId === ownerId
    || (isUnreserved && needsReservation(sharedOf(space, key, now)?.tally ?? emptyTally, part))
  if (mayReserve) space.reservations.set(key, { ownerId, part, until: now + reservedFor })
}

/** Stops reserving permits for a caller that got them or gave up. Returns whether any were reserved for that caller. */
export const cancelReservation = (space: Space, { key, ownerId }: Caller): boolean =>
  space.reservations.get(key)?.ownerId === ownerId && space.reservations.delete(key)

const emptyTally: Tally = tallyOf([])

const sharedOf = (space: Space, key: string, now: number): SharedGrant | undefined => {
  const grant = Operations.liveGrant(space, key, now)
  return grant instanceof SharedGrant ? grant : undefined
}

const removePart = (space: Space, key: string, shared: SharedGrant, ownerId: string): void => {
  shared.remove(ownerId)
  if (shared.parts.size === 0) space.grants.delete(key)
}
