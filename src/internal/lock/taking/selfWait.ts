/**
 * Detects and refuses a caller that would wait forever for a lock that it holds itself.
 */
import * as Context from "effect/Context"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import type * as Fiber from "effect/Fiber"
import * as Scope from "effect/Scope"
import { LockContended } from "../../../LockError.ts"
import type { ResolvedOptions } from "../../../LockOptions.ts"
import { fitTogether, type Part, whole } from "../../contract/parts.ts"
import type { BackendState } from "../backendState.ts"
import { watchedBy } from "../guarding/guardedScope.ts"
import { callerOf, CurrentRegion, findHeld, type Member, ofScope, type Region } from "../guarding/region.ts"
import type { Grant } from "../holding/grant.ts"
import { HeldLease } from "../holding/heldLease.ts"

/**
 * Whether the caller would wait for a lock that it holds.
 *
 * Only a caller that would wait forever is refused; a bounded wait just waits. A holder of a part that wants a second
 * part may queue behind a caller that waits for the first. It may take several only within one scope, plain or of
 * `Lock.scoped`, as with Effect's semaphore: there it may be waiting for a worker's early release. A guard in a plain
 * scope must fit beside them.
 */
export const isSelf = (
  backendState: BackendState,
  key: string,
  options: ResolvedOptions,
  fiber: Fiber.Fiber<unknown, unknown>,
  part?: Part,
  isForScope = true
): boolean => {
  const queue = options.wait === Infinity ? backendState.queues.get(key) : undefined
  if (queue === undefined) return false
  const isLasting = (lease: HeldLease) => lease.grant.holder === lease && lease.grant.isInUse && lease.isOpenEnded
  const scope = Context.getOrUndefined(fiber.context, Scope.Scope)
  const addsUp = part !== undefined && isForScope
  const isBesideParts = addsUp && queue.grant === undefined && watchedBy(scope!) !== undefined
  const ofOwnScope = isBesideParts ? ofScope(fiber.getRef(CurrentRegion), scope!) : undefined
  if (inRegion(backendState, key, fiber, isLasting, ofOwnScope) !== undefined) return true
  // A plain scope is no region. Another caller, or another scope, may well wait for one of its leases.
  if (scope === undefined) return false
  const [callerId, detached] = [callerOf(fiber), fiber.getRef(CurrentRegion)?.detached]
  const isInScope = ({ holder }: Grant) =>
    holder?.taker?.scope === scope && holder.taker.callerId === callerId &&
    (detached === undefined || holder.taker.detached === detached) && isLasting(holder)
  if (queue.grant !== undefined && isInScope(queue.grant)) return true
  // What fits beside all parts of the process fits beside those of the scope, which may be very many.
  if (addsUp || queue.fitsEveryLimit(part ?? whole)) return false
  const own = queue.partsIn(scope).filter(isInScope).map((grant) => grant.part!)
  return own.length > 0 && !fitTogether([...own, part ?? whole])
}

/** The innermost lease of `key`, or of a part of it, that the running code runs under and for which `is` is true. */
export const inRegion = (
  backendState: BackendState,
  key: string,
  fiber: Fiber.Fiber<unknown, unknown>,
  is: (lease: HeldLease) => boolean,
  except?: Region
): HeldLease | undefined => {
  const isWanted = (lease: Member): lease is HeldLease => isOn(backendState, lease) && is(lease)
  return findHeld(fiber, (region) => region === except ? undefined : region.leases.find(key, isWanted))
}

/** Whether a region's lease is one of this backend. */
export const isOn = (backendState: BackendState, lease: Member | undefined): lease is HeldLease =>
  lease instanceof HeldLease && lease.grant.link === backendState

/** Fails with `LockContended(Self)`, and counts that like other contention. */
export const refuseSelf = (
  backendState: BackendState,
  key: string,
  fiber: Fiber.Fiber<unknown, unknown>
): Effect.Effect<never, LockContended> => {
  const refusal = Exit.fail(
    new LockContended({ key, reason: "Self", attempts: 0, waited: Duration.zero, holders: [] })
  )
  backendState.telemetry.onGivenUp(fiber.context, refusal)
  return refusal
}

/** Refuses a caller that wants any of `keys` and holds all of them: it would wait for itself. */
export const refuseHolderOfAll = (
  backendState: BackendState,
  keys: ReadonlyArray<string>,
  options: ResolvedOptions,
  fiber: Fiber.Fiber<unknown, unknown>
): Effect.Effect<void, LockContended> =>
  keys.every((key) => isSelf(backendState, key, options, fiber))
    ? refuseSelf(backendState, keys[0]!, fiber)
    : Effect.void
