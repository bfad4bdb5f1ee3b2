/**
 * What the operations of one etcd backend share.
 */
import { forgetOldest } from "../support/observations.ts"
import type * as Tombstones from "../support/tombstones.ts"
import type { Gateway } from "./gateway.ts"
import { leaseId, type Names } from "./record.ts"

/** One backend: its gateway, its key prefixes, and caches that may lose any entry. */
export interface Etcd {
  readonly gateway: Gateway
  readonly names: Names
  readonly tombstones: Tombstones.Tombstones
  /** Keys that another owner held at the last attempt. The next attempt reads the key before it creates a lease. */
  readonly contended: Set<string>
  /** The lease that each owner id has, or requested last. Absent while its lock moves to another lease. */
  readonly leased: Map<string, string>
  /** Owner ids with an unanswered request, even though a retry of it was answered. */
  readonly uncertain: Set<string>
}

/** Adds a name to a bounded set, or removes it. */
export const remember = (set: Set<string>, name: string, present: boolean): void => {
  set.delete(name)
  if (!present) return
  set.add(name)
  forgetOldest(set, maxRemembered)
}

/** Records the lease of an owner id. */
export const rememberLease = ({ leased }: Etcd, ownerId: string, id: string): void => {
  leased.delete(ownerId)
  leased.set(ownerId, id)
  forgetOldest(leased, maxRemembered)
}

/** The lease of an owner id. If it was forgotten, it is most likely the first; callers also check the lock's key. */
export const leaseOf = (
  { leased, names }: Etcd,
  { key, ownerId }: { readonly key: string; readonly ownerId: string }
): string => leased.get(ownerId) ?? leaseId(names, key, ownerId)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

// The caches are bounded. A forgotten entry costs one more request.
const maxRemembered = 4096
