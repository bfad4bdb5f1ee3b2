/**
 * Keeps a lock unavailable for a while after its release (a cooldown). The lock's key is attached to a new etcd lease
 * that nobody renews, so the key disappears when the cooldown ends.
 */
import * as DateTime from "effect/DateTime"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import { closedBy } from "../../LockBackend.ts"
import { Unreachable } from "../../LockError.ts"
import type { EtcdFailure } from "./errors.ts"
import type { Gateway, Limits } from "./gateway.ts"
import { type KeyPrefixes, leaseId, valueOf } from "./record.ts"
import * as Requests from "./requests.ts"

/**
 * Starts a cooldown, if `ownerId` still holds the lock that it acquired at `revision`. Returns whether this owner id's
 * cooldown is in place. A retry finds the cooldown and does not extend it.
 */
export const startCooldown = (
  { gateway, names }: { readonly gateway: Gateway; readonly names: KeyPrefixes },
  limits: Limits,
  { duration, key, ownerId, revision }: {
    readonly duration: Duration.Duration
    readonly key: string
    readonly ownerId: string
    readonly revision: string
  }
): Effect.Effect<boolean, EtcdFailure> =>
  Effect.gen(function*() {
    const path = names.locks + key
    const { found } = yield* Requests.get(gateway, limits, path)
    if (found === undefined || found.revision !== revision) return false
    const cooldownId = closedBy(ownerId)
    if (found.ownerId !== ownerId) return found.ownerId === cooldownId
    const { metadata, since } = found.holder
    const value = valueOf({
      ownerId: cooldownId,
      since: Option.match(since, { onNone: () => 0, onSome: DateTime.toEpochMillis }),
      metadata
    })
    const seconds = Math.ceil(Duration.toSeconds(duration))
    // Use a different etcd lease for each duration. A retried release asks only for the rest of the cooldown. If it
    // reused the first try's lease, the full cooldown would start again.
    const to = leaseId(names, key, ownerId, `closed for ${seconds}`)
    const leaseTtl = yield* Requests.grantOrKeepAlive(gateway, limits, to, seconds)
    if (leaseTtl.seconds <= 0) {
      return yield* Effect.fail(new Unreachable({ detail: "the lease of an earlier attempt is expiring" }))
    }
    return yield* Requests.move(gateway, limits, { key: path, revision, to, value })
  })
