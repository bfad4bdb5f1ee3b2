/**
 * Mutants of the choice between contention and outage.
 */
import type { Change } from "../../support/changedSources.ts"

export const mutants: ReadonlyArray<Change & { readonly name: string }> = [
  {
    name: "a caller behind an unanswered attempt reports contention",
    file: "internal/lock/taking/giveUpError.ts",
    find: "queue.isUndecided && !queue.hasBeenHeldSince(entry)",
    replace: "false"
  },
  {
    name: "a caller that does not wait treats any earlier caller as a holder",
    file: "internal/lock/taking/waitInQueue.ts",
    find: "if (failure !== undefined) return giveUp(failure)",
    replace: ""
  },
  {
    name: "an outage is reported although another holder was seen",
    file: "internal/lock/taking/giveUpError.ts",
    find: "if (grant?.isInUse === true || wasRefusedDuringCall(caller)) return grant?.earlierReleaseError",
    replace: ""
  }
]
