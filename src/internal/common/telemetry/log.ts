/**
 * `Effect.logInfo` and its siblings, for the library's own log lines. If the application's logger throws, they drop the
 * line. Otherwise the exception would end the fiber that logs, such as a job's loop, an election or a renewal.
 *
 * A line that carries an error is first logged again without that error, because `JSON.stringify` throws on a bigint or
 * a cycle. The error is not turned into text, which would bypass the logger's own redaction.
 */
import * as Effect from "effect/Effect"
import type { Severity } from "effect/LogLevel"

type Log = (text: string, ...errors: ReadonlyArray<unknown>) => Effect.Effect<void>

/** The line to log after the logger has thrown on `text` and its error. */
export const withoutError = (text: string): string => `${text} (the error is omitted, because a logger threw)`

const logAt = (level: Severity): Log => (text, ...errors) =>
  Effect.catchDefect(
    Effect.logWithLevel(level)(text, ...errors),
    () => errors.length > 0 ? logAt(level)(withoutError(text)) : Effect.void
  )

export const logDebug: Log = logAt("Debug")
export const logInfo: Log = logAt("Info")
export const logWarning: Log = logAt("Warn")
export const logError: Log = logAt("Error")
