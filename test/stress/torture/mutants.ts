/**
 * The mutant that the torture must detect.
 */
import type { Change } from "../../support/changedSources.ts"

export const mutants: readonly [Change & { readonly name: string }] = [
  {
    name: "a holder never checks whether its lease has expired",
    file: "Lease.ts",
    find: "=> trust.trusted - elapsedForTrust(trust.sentAt, now)",
    replace: "=> trust.trusted"
  }
]
