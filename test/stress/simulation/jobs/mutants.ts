/**
 * Mutants of jobs. Each names the mix of faults that detects it.
 */
import type { Change } from "../changedSources.ts"

interface Mutant extends Change {
  readonly name: string
  readonly mix: string
  /** The promise that it breaks. */
  readonly oracle: string
}

export const mutants: ReadonlyArray<Mutant> = [
  {
    name: "each machine counts only its own crashes",
    file: "internal/job/watch.ts",
    find: "record!.starts : 0",
    replace: "0 : 0",
    ...{ mix: "jobs/deadly", oracle: "a tick ends three machines at most" }
  },
  {
    name: "a machine that starts does not check the latest tick",
    file: "internal/job/ticks.ts",
    find: "if (left <= 0 ||",
    replace: "if (true ||",
    ...{ mix: "jobs/covered", oracle: "no tick is lost" }
  },
  {
    name: "nothing is caught up",
    file: "internal/job/ticks.ts",
    find: "&& this.hasLostTrack",
    replace: "&& false",
    ...{ mix: "jobs/down-catch-up", oracle: "no tick is lost" }
  },
  {
    name: "a deployment counts as a crash",
    file: "internal/job/tick.ts",
    find: "starts: facts.starts }",
    replace: "starts }",
    ...{ mix: "jobs/covered", oracle: "a tick is given up only after three crashes or lost locks" }
  },
  {
    name: "the end of a run is not recorded",
    file: "internal/job/tick.ts",
    find: "yield* this.record({ state, tick",
    replace: "if (false) yield* this.record({ state, tick",
    ...{ mix: "jobs/down-catch-up", oracle: "a finished tick does not begin again" }
  },
  {
    name: "a run leaves no cooldown for the released version",
    file: "internal/job/withoutRecord.ts",
    find: "return Math.max(timing.due + timing.atLeastFor, untilSeen)",
    replace: "return 0",
    ...{ mix: "jobs/upgrade", oracle: "a finished tick does not begin again" }
  },
  {
    name: "a run of the released version is not recorded by those that see it end",
    file: "internal/job/rule.ts",
    find: "\"openCooldown\" : \"recordEnd\"",
    replace: "\"openCooldown\" : \"nothing\"",
    ...{ mix: "jobs/upgrade-catch-up", oracle: "a finished tick does not begin again" }
  }
]
