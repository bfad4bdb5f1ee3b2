/** Keeps the receipt of a persistent lock out of fences and SQL guards. */
import { InvalidLockRequest } from "../../../LockError.ts"

/** A receipt compiles as a lease if it comes from `JSON.parse`. A fence would then store no token, and stop nobody. */
export const refuseReceipt = (field: string, held: object): InvalidLockRequest | undefined =>
  typeof Object(held).fencingToken === "string"
    ? new InvalidLockRequest({ field, received: "a receipt", allowed })
    : undefined

const allowed = "a held lock. For a persistent lock, store its token with your data, as in "
  + "effect-lock's docs/persistent.md#an-editing-lock"
