/**
 * Keeps a lock unavailable for some time after its release (a cooldown). To do so, the holder takes the lock once more,
 * with the prefix `closed:` on its owner id, and lets that lease expire.
 *
 * The lock is never free in between, and the invariants of `acquire.ts` apply: the cooldown is the lock's next record,
 * only one process can create it, and it expires by its ttl. Unlike a lease, it does not end when its process dies.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import { closedBy, type ReleaseRequest } from "../../LockBackend.ts"
import { stamp } from "../support/stamp.ts"
import { addGeneration } from "./acquire.ts"
import { directoryOf, type FileStore, list, markReleased, pathOf } from "./disk.ts"
import { type FileFailure, filesKeepVanishing } from "./errors.ts"
import * as Expiry from "./expiry.ts"
import type { Handle } from "./fileNames.ts"
import * as OwnerQueue from "./ownerQueue.ts"

/**
 * Replaces the holder's lease with a cooldown of `duration`, if the holder still has the lock. Returns whether that
 * cooldown is in place. A retried release finds the cooldown and does not extend it.
 */
export const startCooldown = (
  store: FileStore,
  { budget, key, ownerId }: ReleaseRequest,
  { generation }: Handle,
  duration: Duration.Duration,
  owner: OwnerQueue.OwnerState
): Effect.Effect<boolean, FileFailure> => {
  const cooldownId = closedBy(ownerId)
  const ttl = Duration.millis(Duration.toMillis(duration) + store.granularity)
  // The cooldown takes the lock under its own owner id. The holder's id is being released, so any lock taken under that
  // id would be freed at once.
  return OwnerQueue.run(store.queue, cooldownId, (cooldownOwner) =>
    Effect.gen(function*() {
      const directory = yield* directoryOf(store, key)
      for (let round = 0; round < maxRounds; round++) {
        const readAt = yield* stamp
        const listing = yield* list(store, directory)
        const verdict = yield* Expiry.evaluate(store, { directory, listing, key, isAcquiring: false }, 0)
        if (verdict._tag === "Changed") continue
        if (verdict._tag === "Free") return false
        if (verdict.holder.ownerId === cooldownId) return true
        if (verdict.generation !== generation || listing.generations[0] !== generation) return false
        const { metadata } = verdict.holder
        const freeLock = { directory, latest: generation, readAt, verdict: Expiry.released }
        const attempt = yield* addGeneration(
          store,
          { key, ownerId: cooldownId, ttl, metadata, willWait: false, budget },
          cooldownOwner,
          freeLock
        )
        if (attempt === undefined) continue
        // The cooldown has replaced the holder's record. Mark that record released, in case deleting it fails.
        yield* markReleased(store, pathOf(store, directory, generation))
        return true
      }
      // The holder may still have the lock. Returning false would free that lock without its cooldown.
      return yield* filesKeepVanishing(directory)
    }).pipe(Effect.ensuring(Effect.sync(() => {
      owner.hasWritten ||= cooldownOwner.hasWritten
    }))))
}

// The maximum number of tries to write the cooldown's record.
const maxRounds = 16
