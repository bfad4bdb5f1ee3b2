/**
 * What a scheduled job tells the operator about its ticks.
 */
import * as Cause from "effect/Cause"
import * as DateTime from "effect/DateTime"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Option from "effect/Option"
import { closed, format, type Holder, rounded } from "../../Holder.ts"
import type { Job } from "./options.ts"

/** What a line needs of a job. */
export type Named = Pick<Job, "log" | "name">

/** Why a tick is missed. Times are milliseconds after the tick. */
export type Miss =
  | { readonly late: number }
  | { readonly answeredAfter: number }
  | { readonly holder: Holder }
  | "notCaughtUp"
  | "overrun"
  | "unknown"

/** How a run ended, or why there was none. */
export const outcome = ({ log, name }: Named, exit: Exit.Exit<unknown, unknown>, took: number): Effect.Effect<void> =>
  Exit.isSuccess(exit)
    ? log("Debug", `job ${name} ran for ${span(took)}`)
    : Cause.hasInterruptsOnly(exit.cause)
    ? Effect.void
    : log("Error", `job ${name} failed; the next tick runs as planned`, exit.cause)

/** A tick is not run here, and is not known to have run elsewhere. */
export const miss = ({ log, name }: Named, tick: number, why: Miss): Effect.Effect<void> =>
  log("Warning", `job ${name} misses its tick of ${iso(tick)}: ${reasonOf(why)}`)

/** A tick has used up its starts. */
export const giveUp = ({ log, name }: Named, tick: number, starts: number): Effect.Effect<void> =>
  log("Error", `job ${name} gives up its tick of ${iso(tick)}: ${starts} runs ended in a crash or a lost lock`)

/** This machine starts a tick again. It is also counted. */
export const takeOver = ({ backendState, log, name }: Job, runner: Holder): Effect.Effect<void> =>
  Effect.withFiber((fiber) => {
    backendState.telemetry.onTakenOver(fiber.context)
    // Its lease has ended since it was last seen.
    const holder = format({ ...runner, remaining: Option.none() })
    return log("Info", `job ${name} is taken over: the run of ${holder} was cut short`)
  })

/** The backend has no `closes`. */
export const noTakeOver = ({ log, name }: Named): Effect.Effect<void> =>
  log(
    "Warning",
    `job ${name} is not taken over when its run is cut short: this backend can't keep a lock closed, `
      + "which is how other machines learn that a run has ended"
  )

/** Logged once for each backend instance. */
export const cooldownTooLong = ({ backendState, name }: Job): Effect.Effect<void> =>
  Effect.withFiber((fiber) =>
    Effect.sync(() =>
      backendState.warnIn(fiber)(
        `atLeastFor of job ${name} is not less than the time between two ticks, so ticks may be `
          + "skipped: set it to half of that time"
      )
    )
  )

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const reasonOf = (why: Miss): string => {
  if (why === "overrun") return "the previous run was still going"
  if (why === "notCaughtUp") return "it could not be caught up in time"
  if (why === "unknown") return "no machine is running it, and this one can't tell whether the last run finished"
  if ("late" in why) return `this machine reached it ${span(why.late)} late`
  if ("holder" in why) {
    const state = why.holder.ownerId.startsWith(closed) ? "closed after an earlier tick" : "held by another caller"
    return `the lock is ${state} (${format(why.holder)})`
  }
  return `no machine is running it, and this one got an answer only ${span(why.answeredAfter)} after the tick`
}

const span = (millis: number): string => rounded(Duration.millis(millis))

const iso = (time: number): string => DateTime.formatIso(DateTime.makeUnsafe(time))
