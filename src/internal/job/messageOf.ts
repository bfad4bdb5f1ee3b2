/** Quotes a failure of a job's work or schedule inside a message. */
import * as Cause from "effect/Cause"

/**
 * Returns the message of the first error in `cause`. Unlike `Cause.prettyErrors`, it does not format the fields of an
 * object that has no message, because that text would bypass the logger's own redaction.
 */
export const messageOf = (cause: Cause.Cause<unknown>): string => {
  const reason = cause.reasons.find((each) => !Cause.isInterruptReason(each))
  if (reason === undefined) return "it was interrupted"
  const error = reason._tag === "Fail" ? reason.error : reason.defect
  if (typeof error !== "object" || error === null) return String(error)
  return "message" in error && typeof error.message === "string" ? error.message : "its error has no message"
}
