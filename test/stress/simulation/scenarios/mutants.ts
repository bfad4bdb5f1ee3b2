/**
 * Mutants of the features that are built on locks. Each names the scenario that detects it.
 */
import type { Change } from "../../../support/changedSources.ts"
import type { scenarios } from "./scenarios.ts"

interface Mutant extends Change {
  readonly name: string
  readonly breaks: keyof typeof scenarios
}

export const mutants: ReadonlyArray<Mutant> = [
  {
    name: "a leader campaigns again after its work has lost another lock",
    file: "internal/leader/election.ts",
    find: "reason.error instanceof LockLost && reason.error.ownerId === term.ownerId",
    replace: "reason.error instanceof LockLost",
    breaks: "Leader.run ends if its work loses another lock"
  },
  {
    name: "a flight does not read the cache again under the lock",
    file: "Flight.ts",
    find: "const found = yield* lookUp(key)",
    replace: "const found = Option.none<A>()",
    breaks: "only one of two processes computes a flight's value"
  },
  {
    name: "several locks are taken in the order in which they are named",
    file: "internal/lock/taking/manyKeys.ts",
    find: "[...names].sort((a, b) => a < b ? -1 : 1)",
    replace: "[...names]",
    breaks: "callers that need the same locks in different orders do not deadlock"
  },
  {
    name: "the core does not detect a caller that waits for itself",
    file: "internal/lock/taking/selfDeadlock.ts",
    find: "const queue = options.wait === Infinity ?",
    replace: "const queue = options.wait <= 0 ?",
    breaks: "a caller that would wait for itself ends instead of hanging"
  },
  {
    name: "the queue advances as soon as the lock is granted",
    file: "internal/lock/queueing/handOver.ts",
    find: "queue.begin(this.grant, first.entry, now)",
    replace: "queue.begin(this.grant, first.entry, now)\n    queue.leave(first.entry)",
    breaks: "a second caller in the holder's process sends no attempt"
  }
]
