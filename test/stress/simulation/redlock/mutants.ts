/**
 * Mutants of Redlock. Each changes one file, and names the mix of faults that detects it.
 */
import type { Change } from "../../../support/changedSources.ts"
import type { MixName } from "./mixes.ts"

export interface QuorumMutant extends Change {
  readonly name: string
  /** `breaks`, `pauses` and `races` select the histories of the files with these names. */
  readonly mix: MixName | "breaks" | "pauses" | "races"
}

export const mutants: ReadonlyArray<QuorumMutant> = [
  {
    name: "half of the masters are enough",
    file: "backends/redlock/quorum.ts",
    find: "Math.floor(nodes.length / 2) + 1",
    replace: "Math.ceil(nodes.length / 2)",
    mix: "ties"
  },
  {
    name: "a grant is valid for its ttl from its last answer on",
    file: "backends/redlock/acquire.ts",
    find: "grantedTtl: request.ttl",
    replace: "grantedTtl: Duration.millis(this.ttl + elapsed)",
    mix: "slow"
  },
  {
    name: "only masters that granted a failed try are cleaned up",
    file: "backends/redlock/acquire.ts",
    find: "nodesToRelease.filter((member) => !hasGranted(member) && member.skipReason === undefined)",
    replace: "nodesToRelease.slice(nodesToRelease.length)",
    mix: "slow"
  },
  {
    name: "a late request of an abandoned attempt counts as a live one",
    file: "backends/redlock/candidacy.ts",
    find:
      "return this.unanswered.has(member)\n      || (this.inFlight.get(member) ?? []).some((sentOver) => !member.keepsOrder(sentOver))",
    replace: "return this.unanswered.has(member) && this.attempt < 0",
    mix: "amnesia"
  },
  {
    name: "a master that has lost its data votes at once",
    file: "backends/redlock/nodeState.ts",
    find: "if (remainingMillis <= 0) return undefined",
    replace: "if (remainingMillis <= Infinity) return undefined",
    mix: "amnesia"
  },
  {
    name: "the token is the largest of the masters' own counters",
    file: "backends/redlock/countVotes.ts",
    find: "if (count >= majority) return { _tag: \"Won\", fence }",
    replace:
      "if (willing >= majority && count > 0) return { _tag: \"Won\", fence: Math.max(...accepted.keys(), fence) }",
    mix: "counters"
  },
  {
    name: "a lease is renewed by any master",
    file: "backends/redlock/renewAndRelease.ts",
    find: "if (ok >= majority) {",
    replace: "if (ok >= 1) {",
    mix: "partitions"
  },
  {
    name: "a master that has seen a waiter's token never gets the lease",
    file: "backends/redlock/restore.ts",
    find: "const maxRounds = 8",
    replace: "const maxRounds = 0",
    mix: "longHolds"
  },
  {
    name: "a lease is copied without a majority's confirmation",
    file: "backends/redlock/restore.ts",
    find: "if (!(yield* confirm(lease))) return",
    replace: "",
    mix: "breaks"
  },
  {
    name: "a cooldown is removed without a majority's confirmation",
    file: "backends/redlock/staleCooldowns.ts",
    find: "yield* confirm(quorum, key, copies, timeout)",
    replace: "copies",
    mix: "pauses"
  },
  {
    name: "a master that still has the lease counts as lacking its cooldown",
    file: "backends/redlock/staleCooldowns.ts",
    find: "acquirerOf(other) !== acquirerOf(cooldown)",
    replace: "other.ownerId !== cooldown.ownerId",
    mix: "pauses"
  },
  {
    name: "a refused caller leaves ended cooldowns in place",
    file: "backends/redlock/splitVote.ts",
    find: "observeStale(quorum, observationOf(votes))",
    replace: "[]",
    mix: "pauses"
  },
  {
    name: "nobody tries again after a split vote",
    file: "backends/redlock/splitVote.ts",
    find: "const maxTries = 12",
    replace: "const maxTries = 1",
    mix: "races"
  }
]
