/** A job's status as plain JSON, for async code and the command line. Times are ISO strings, and unknown values null. */
import * as DateTime from "effect/DateTime"
import * as Option from "effect/Option"
import { type Holder, toJson } from "../../Holder.ts"
import type { Health } from "./list.ts"
import type { Progress } from "./status.ts"

/** The fields of `Job.JobStatus` that are converted. */
interface Status {
  readonly lastTick: Option.Option<{ readonly due: DateTime.Utc; readonly state: Progress; readonly starts: number }>
  readonly lastSuccess: Option.Option<DateTime.Utc>
  readonly running: Option.Option<Holder>
  readonly pausedUntil?: DateTime.Utc | undefined
}

/** A job's status as JSON. */
export interface PlainStatus {
  readonly lastTick: { readonly due: string; readonly state: Progress; readonly starts: number } | null
  readonly lastSuccess: string | null
  readonly running: unknown
  readonly pausedUntil?: string | undefined
}

/** What a job's report has beyond its status. */
interface Verdict {
  readonly key: string
  readonly health: Health
}

/** Converts a job's status. */
export const plainStatus = ({ lastSuccess, lastTick, pausedUntil, running }: Status): PlainStatus => ({
  lastTick: orNull(lastTick, ({ due, starts, state }) => ({ due: DateTime.formatIso(due), state, starts })),
  lastSuccess: orNull(lastSuccess, DateTime.formatIso),
  running: orNull(running, toJson),
  ...pausedUntil && { pausedUntil: DateTime.formatIso(pausedUntil) }
})

/** Converts one job of `Job.list`. */
export const plainReport = (report: Verdict & Status): Verdict & PlainStatus => ({
  key: report.key,
  health: report.health,
  ...plainStatus(report)
})

const orNull = <A, B>(option: Option.Option<A>, f: (value: A) => B): B | null => Option.getOrNull(Option.map(option, f))
