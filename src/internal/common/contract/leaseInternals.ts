/** The hidden properties of a lease. They can also be read on the lease of another loaded copy of this package. */
import type { LockBackend } from "../../../LockBackend.ts"
import { issuerKey, type LeaseInternals, leaseInternalsKey } from "../copies/copies.ts"

/** The backend that granted a lease; `undefined` for an object that only looks like a lease. */
export const issuerOf = (lease: object): LockBackend["Service"] | undefined =>
  (lease as { readonly [issuerKey]?: LockBackend["Service"] })[issuerKey]

/** The internals of a lease; `undefined` for an object that only looks like a lease. */
export const leaseInternalsOf = (lease: object): LeaseInternals | undefined =>
  (lease as { readonly [leaseInternalsKey]?: LeaseInternals })[leaseInternalsKey]
