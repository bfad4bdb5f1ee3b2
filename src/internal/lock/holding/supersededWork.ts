/**
 * Decides how long a superseded lease keeps its lock. That lock is renewed, so a release that waited for an event would
 * never be sent if the event was missed. Instead, the grant's timer looks for running work, and releases if it finds none.
 */
import * as Effect from "effect/Effect"
import * as Scope from "effect/Scope"
import { roundOff, type Stamp } from "../../../Lease.ts"
import { isReading, type Part } from "../../common/contract/parts.ts"

/** The members of `HeldLease` that this file needs. */
export interface SupersededLease {
  readonly part: Part | undefined
  readonly ended: string | undefined
  readonly acquirer: { readonly scope: Scope.Scope } | undefined
  /** The scopes of the stream sources that the lease guards, until each has finished closing. */
  sources: Set<Scope.Scope> | undefined
  readonly hasVisibleWork: boolean
  readonly mayHaveHiddenWork: boolean
  readonly hasUnguardedBody: boolean
  readonly key: string
  warn(message: string): void
  watch(stop: () => void): () => void
  supersedeWithStream(): void
}

/**
 * The milliseconds between two looks for work. One look that finds none is not enough for a release, because it may fall
 * between the end of a guard and the first finalizer of its scope.
 */
export const lookEvery = 100

/** The work that a superseded lease's release waits for. */
export class SupersededWork {
  private readonly lease: SupersededLease
  private readonly ttl: number
  private idleSince: number | undefined
  private looksAtUnguardedBody = 0

  constructor(lease: SupersededLease, ttl: number) {
    this.lease = lease
    this.ttl = ttl
  }

  /** Visible work keeps the lock for as long as it runs. Work that may be hidden gets one ttl, as after a loss. */
  isOver({ monotonic }: Stamp): boolean {
    const { lease, ttl } = this
    if (lease.hasUnguardedBody && ++this.looksAtUnguardedBody === looksBeforeWarning) {
      lease.warn(
        `lock ${JSON.stringify(lease.key)} is superseded, but its HTTP request can't be stopped, so the newer call `
          + `waits until the lock's scope closes, or for ${ttlsOfUnguardedBody} times the ttl. `
          + "Guard the whole body of the response with Lock.guardStream"
      )
    }
    this.idleSince = lease.hasVisibleWork ? undefined : this.idleSince ?? monotonic
    const idleFor = monotonic - (this.idleSince ?? monotonic)
    if (lease.hasUnguardedBody) return idleFor + roundOff >= ttlsOfUnguardedBody * ttl
    return idleFor + roundOff >= (lease.mayHaveHiddenWork ? ttl : lookEvery)
  }
}

/**
 * Records that `lease` guards the stream source of `scope`, which runs inside the `enclosing` sources. A stalled reader
 * keeps its request's scope open. So the permits of that scope that guard the same stream are superseded with its lock.
 */
export const trackSource = (
  lease: SupersededLease,
  scope: Scope.Scope,
  enclosing: ReadonlyArray<Scope.Scope>
): Effect.Effect<void> =>
  Effect.uninterruptible(Effect.suspend(() => {
    const sources = (lease.sources ??= new Set()).add(scope)
    leasesBySource.set(scope, lease)
    const unlinks = enclosing.flatMap((outerScope) => {
      const outer = leasesBySource.get(outerScope)
      if (outer === undefined || outer.acquirer?.scope !== lease.acquirer?.scope) return []
      return [follow(lease, outer, outerScope), follow(outer, lease, scope)]
    })
    return Scope.addFinalizer(
      scope,
      Effect.sync(() => {
        sources.delete(scope)
        for (const unlink of unlinks) unlink()
      })
    )
  }))

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** A request ends by itself, so it gets longer. But a handler may have put its lease into a scope that never closes. */
const ttlsOfUnguardedBody = 10

/** A guarded body may not have started yet when its lease is superseded, so the warning waits for about a second. */
const looksBeforeWarning = 10

const leasesBySource = new WeakMap<Scope.Scope, SupersededLease>()

/** Supersedes `permits` together with `lock`, unless they also guard another source than their `own`. */
const follow = (lock: SupersededLease, permits: SupersededLease, own: Scope.Scope): () => void =>
  lock.watch(() => {
    if (lock.ended !== "Superseded" || permits.part === undefined || isReading(permits.part)) return
    if ([...permits.sources!].every((source) => source === own)) permits.supersedeWithStream()
  })
