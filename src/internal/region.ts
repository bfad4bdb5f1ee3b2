/**
 * Tracks which leases the running code holds. Guards and `Lock.scoped` provide this, for `Lock.current` and to detect a
 * caller that would wait for itself.
 */
import * as Context from "effect/Context"
import type * as Fiber from "effect/Fiber"
import type * as Scope from "effect/Scope"
import type { LockLost } from "../LockError.ts"

/** What a guard watches: a lease, or several, whose trust ends. */
export interface Trusted {
  /** Calls `stop` when trust ends, or at once if it has. Returns a function that unsubscribes. */
  watch(stop: () => void): () => void
  /** The `LockLost` error, if trust is over at this moment. */
  loss(): LockLost | undefined
}

/** Code that runs while it holds `leases`, inside `outer`. Fibers that outlive a region keep it in their context. */
export interface Region {
  outer: Region | undefined
  /** The scope that belongs to the region, if it has one. */
  readonly scope: Scope.Scope | undefined
  readonly leases: Set<Trusted>
  /** The fiber that runs the region's code, and the caller that waits for it: see `callerOf`. */
  fiberId: number
  readonly callerId: number
  /** The region of the innermost `Lock.detached` around it. */
  detached: Region | undefined
  isOver: boolean
}

type AnyFiber = Fiber.Fiber<unknown, unknown>

/**
 * A new region inside that of `fiber`. Finished regions are unlinked, or a daemon that restarts itself would keep them
 * all.
 */
export const regionIn = (fiber: AnyFiber, leases: Set<Trusted>, scope?: Scope.Scope): Region => {
  const outer = fiber.getRef(CurrentRegion)
  const [fiberId, callerId] = [fiber.id, callerOf(fiber, outer)]
  const region: Region = { outer, scope, leases, fiberId, callerId, detached: outer?.detached, isOver: false }
  // Check the whole chain: a scope begins before it waits for a lease, and outer regions may have ended since.
  for (let each: Region | undefined = region; each !== undefined; each = each.outer) {
    while (each.outer?.isOver === true) each.outer = each.outer.outer
  }
  return region
}

/** A region that holds nothing of what `fiber` holds. */
export const detachedFrom = (fiber: AnyFiber): Region => {
  const region = regionIn(fiber, new Set())
  region.outer = undefined
  region.detached = region
  return region
}

/** Ends a region: it holds nothing any more. */
export const leave = (region: Region): void => {
  region.isOver = true
  region.leases.clear()
}

/** The innermost region that the running code is in. */
export const CurrentRegion: Context.Reference<Region | undefined> = Context.Reference<Region | undefined>(
  "effect-lock/CurrentRegion",
  { defaultValue: () => undefined }
)

/**
 * The id of the fiber as its user sees it. A guard runs its effect in a child fiber and waits for it, so the two are one
 * caller.
 */
export const callerOf = (fiber: AnyFiber, region = fiber.getRef(CurrentRegion)): number =>
  region?.fiberId === fiber.id ? region.callerId : fiber.id

/** Whether code in `region` holds a lease for which `is` is true. */
export const holds = (region: Region | undefined, is: (lease: Trusted) => boolean): boolean => {
  for (let each = region; each !== undefined; each = each.outer) {
    for (const lease of each.leases) {
      if (is(lease)) return true
    }
  }
  return false
}

/** The region that holds a lease which code in `region` has acquired into the scope of a `Lock.scoped`. */
export const ofScope = (region: Region | undefined, scope: Scope.Scope): Region | undefined => {
  for (let each = region; each !== undefined; each = each.outer) {
    if (each.scope === scope) return each
  }
  return region?.detached
}
