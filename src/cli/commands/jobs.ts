/** Scheduled jobs on the command line: the latest tick that `inspect` shows for a job, and the subcommand `rerun`. */
import * as Argument from "effect/cli/Argument"
import * as Cli from "effect/cli/Command"
import * as DateTime from "effect/DateTime"
import * as Effect from "effect/Effect"
import { lastSuccessOf, recordKeyOf, runOf } from "../../internal/job/format.ts"
import { progressOf, readSnapshotOn } from "../../internal/job/statusAndRerun.ts"
import * as Job from "../../Job.ts"
import * as Lock from "../../Lock.ts"
import { LockBackend } from "../../LockBackend.ts"
import { flags, selectBackend, withBackend } from "../backendFlags.ts"
import { asJson, quiet } from "../flags.ts"
import { Ended } from "../output/exitCodes.ts"
import { reportNamespace } from "../output/otherNamespaces.ts"
import { printLine } from "../output/print.ts"
import { formatCommand, operands } from "../output/shellCommands.ts"

/** A job's latest scheduled run, as `inspect --json` prints it. */
export interface LastTick {
  /** When the latest run was due, in ISO format; `null` if no run has begun yet. */
  readonly tick: string | null
  readonly state: keyof typeof stateDescriptions
  readonly starts: number
  readonly recordedAt: string
  /** When the job last succeeded; `null` if no success is recorded. */
  readonly lastSuccess: string | null
}

/** Whether a job's record is stored for `key`. It is also missing for a moment while a run replaces it. */
export const hasRecord = (key: string): Effect.Effect<boolean, never, LockBackend> =>
  Effect.match(Lock.inspect(recordKeyOf(key)), { onFailure: () => false, onSuccess: ({ length }) => length > 0 })

/**
 * Reads the stored state of a job's latest scheduled run. Returns `undefined` if it is missing, stale or unreadable.
 */
export const lastTickOf = (key: string): Effect.Effect<LastTick | undefined, never, LockBackend> =>
  Effect.map(Effect.orElseSucceed(readSnapshotOn(LockBackend, key), () => undefined), (snapshot) => {
    if (snapshot === undefined) return
    const { holder, record } = snapshot
    // The job's stored record can be stale, because not every machine updates it. Ignore the record if the lock's
    // holder belongs to a later run.
    const run = runOf(holder)
    if (record === undefined || (run !== undefined && (record.state === "since" || run.tick > record.tick))) return
    const success = lastSuccessOf(record)
    return {
      tick: record.state === "since" ? null : iso(record.tick),
      state: progressOf(snapshot) ?? "none",
      starts: record.starts,
      recordedAt: iso(record.at),
      lastSuccess: success === undefined ? null : iso(success)
    }
  })

/** Describes a job's latest tick for people. `backendArgs` holds the options that select the backend. */
export const lastTickLines = (
  key: string,
  last: LastTick,
  backendArgs: ReadonlyArray<string>
): ReadonlyArray<string> => [
  `job ${JSON.stringify(key)}: ${last.tick === null ? "" : `its tick of ${last.tick} `}${
    stateDescriptions[last.state](last)
  }`,
  ...["none", "succeeded"].includes(last.state)
    ? []
    : [last.lastSuccess === null ? "No success is recorded" : `Its last success was at ${last.lastSuccess}`],
  ...["none", "running", "requested"].includes(last.state)
    ? []
    : [`To run that tick again: ${formatCommand("rerun", ...backendArgs, ...operands(key))}`]
]

const rerunMessages = {
  Requested: "runs its last tick again within 15 minutes, or as soon as one of its machines starts",
  Running: "is running: nothing was done",
  NoTick: "has no record of a tick: nothing was done"
}

export const rerun = Cli.make(
  "rerun",
  {
    ...flags,
    json: asJson,
    quiet,
    key: Argument.String("KEY").pipe(Argument.withDescription("The name of the job. If it begins with a dash: -- -KEY"))
  },
  (given) =>
    Effect.flatMap(selectBackend(given), (selection) =>
      Effect.gen(function*() {
        const { json, key, quiet } = given
        const answer = yield* Job.rerun(key)
        if (!quiet) {
          printLine(json ? JSON.stringify({ key, answer }) : `job ${JSON.stringify(key)} ${rerunMessages[answer]}`)
        }
        if (answer === "Requested") return
        if (answer === "NoTick" && !quiet && !json) yield* reportNamespace(selection, key)
        return yield* new Ended({ code: 1 })
      }).pipe(withBackend(selection)))
).pipe(
  Cli.withDescription(
    "Asks the machines of a scheduled job (Job.layer, Job.schedule) to run its last tick again. The exit code is 1 if "
      + "the job is running, or has no record of a tick."
  ),
  Cli.withShortDescription("Run the last tick of a scheduled job again"),
  Cli.withExamples([{ command: "effect-lock rerun nightly-report", description: "Repeat last night's report" }])
)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

type Details = Pick<LastTick, "recordedAt" | "starts">

const stateDescriptions = {
  none: ({ recordedAt }: Details) => `no tick has begun since ${recordedAt}`,
  running: ({ recordedAt, starts }: Details) =>
    `is running since ${recordedAt}${starts > 1 ? ` (start ${starts})` : ""}`,
  cutShort: () => "was cut short, and no machine is running it",
  requested: () => "is to run again",
  succeeded: ({ recordedAt }: Details) => `succeeded at ${recordedAt}`,
  failed: ({ recordedAt }: Details) => `failed at ${recordedAt}`,
  givenUp: ({ recordedAt, starts }: Details) => `was given up at ${recordedAt}, after ${starts} crashes or lost locks`,
  ended: () => "has ended; how, is not recorded"
}

const iso = (time: number): string => DateTime.formatIso(DateTime.makeUnsafe(time))
