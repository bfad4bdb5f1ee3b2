/**
 * One backend operation on one lock: its reads and writes, and whether any of them can have changed something.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import type { BackendReason } from "../../LockError.ts"
import { withOutcome } from "../support/errorOutcome.ts"
import * as Api from "./api.ts"
import * as Errors from "./errors.ts"
import * as Expiry from "./expiry.ts"
import * as ReadLease from "./readLease.ts"
import * as State from "./state.ts"
import * as WriteLease from "./writeLease.ts"

/** An operation in flight. */
export interface Call {
  readonly store: State.Store
  readonly target: WriteLease.Target
  /** The time limit of one request. */
  readonly timeout: Duration.Duration
  /** A write was sent that may have been applied. */
  hasWritten: boolean
}

/** Runs an operation. A failure has the outcome `none` only if no write can have been applied. */
export const call = <A>(
  store: State.Store,
  { budget, key }: { readonly budget: Duration.Duration; readonly key: string },
  run: (call: Call) => Effect.Effect<A, BackendReason>
): Effect.Effect<A, BackendReason> =>
  Effect.flatMap(State.targetOf(store, key), (target) => {
    const call: Call = { store, target, timeout: Duration.times(budget, 1 / 3), hasWritten: false }
    return Effect.mapError(run(call), (reason) => withOutcome(reason, call.hasWritten ? "unknown" : "none"))
  })

/** Reads the key's lease, and checks that it belongs to that key. */
export const read = ({ store, target: { place }, timeout }: Call): Effect.Effect<Api.Seen, BackendReason> =>
  Effect.flatMap(State.recordResponse(store, Api.get(store.api, place.name, timeout)), (seen) => {
    const { lease } = seen
    if (lease !== undefined && lease.metadata.name !== place.name) {
      return Effect.fail(Errors.unreadable("Lease with the requested name"))
    }
    return lease === undefined || ReadLease.isOf(lease, place)
      ? Effect.succeed(seen)
      : Effect.fail(
        Errors.foreign(place.name, ReadLease.annotationOf(lease, "key"), ReadLease.annotationOf(lease, "namespace"))
      )
  })

/**
 * Writes a lease, and trusts the response only if it shows what was written. Returns `undefined` on a conflict. The
 * written version counts as observed from now on.
 *
 * A write without a uid creates the object.
 */
export const write = (
  call: Call,
  leaseWrite: WriteLease.LeaseWrite
): Effect.Effect<Api.Written | undefined, BackendReason> =>
  Effect.suspend(() => {
    const { hasWritten, store, target: { place }, timeout } = call
    call.hasWritten = true
    const sent = leaseWrite.metadata.uid === undefined
      ? Api.create(store.api, leaseWrite, timeout)
      : Api.replace(store.api, place.name, leaseWrite, timeout)
    return Effect.matchEffect(State.recordResponse(store, sent), {
      onFailure: (reason) => {
        if (reason.outcome === "none") call.hasWritten = hasWritten
        return Effect.fail(reason)
      },
      onSuccess: (written): Effect.Effect<Api.Written | undefined, BackendReason> => {
        // `hasWritten` stays set: if a client or proxy retries by itself, the conflict may answer the second copy.
        if (written === undefined) return Effect.undefined
        if (!WriteLease.isStored(leaseWrite, written.lease)) return Effect.fail(Errors.writeNotStored())
        Expiry.observe(store, written.lease, written.after)
        return Effect.succeed(written)
      }
    })
  })
