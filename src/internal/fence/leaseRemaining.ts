/** Tells a fence's register how long the lease of the token that it checks is still valid. */
import { sharedReference } from "../common/copies/copies.ts"

/** In milliseconds. It is 0 if the lease is unknown, as for a token that another process has sent. */
export const LeaseRemaining = sharedReference("effect-lock/Fence/LeaseRemaining", () => 0)
