/**
 * Measures a lease's remaining time using only the `updated` timestamps that Cloud Storage gives to objects. This is
 * done before we take over an expired lock, or forbid a holder's renewals.
 *
 * A response's `Date` header comes from one of many front servers, whose clocks may be off by any amount. So we write a
 * second object: its `updated` minus the lock's `updated` is the lease's age. The `Date` header only tells us when this
 * check is worth making.
 */
import * as Effect from "effect/Effect"
import type { BackendReason } from "../../LockError.ts"
import type { Budget } from "../support/budget.ts"
import { type ObjectSnapshot, ttlWithGrace } from "./expiry.ts"
import type { GcsStore } from "./state.ts"
import * as StoredObservation from "./storedObservation.ts"

/** The lease's remaining milliseconds, including the grace period; 0 or less if it may be taken over. */
export const remainingByStorageClock = (
  store: GcsStore,
  budget: Budget,
  key: string,
  snapshot: ObjectSnapshot
): Effect.Effect<number, BackendReason> =>
  Effect.gen(function*() {
    const written = yield* StoredObservation.write(store, { ...budget, mayHaveChanged: false }, key, snapshot)
    yield* StoredObservation.removeInBackground(store, key)
    const age = written - snapshot.object.updated
    return ttlWithGrace(snapshot.object) - (Number.isNaN(age) ? 0 : Math.max(age, 0))
  })
