/**
 * Mutants of the choice between contention and outage.
 */
import type { Change } from "./changedSources.ts"

export const mutants: ReadonlyArray<Change & { readonly name: string }> = [
  {
    name: "a wait that ends just as a holder of the same process leaves is an outage",
    file: "internal/lock/taking/verdict.ts",
    find: "if (queue.hasBeenHeldSince(place)) return caller.contended()",
    replace: ""
  },
  {
    name: "a caller that does not wait treats any earlier caller as a holder",
    file: "internal/lock/taking/line.ts",
    find: "if (failure !== undefined) return giveUp(failure)",
    replace: ""
  },
  {
    name: "an outage is reported although another holder was seen",
    file: "internal/lock/taking/verdict.ts",
    find: "if (isRefused || queue.grant?.isInUse === true) return caller.contended()",
    replace: ""
  }
]
