/**
 * Sets the `outcome` of a `BackendReason`: whether the failed request may have changed anything.
 */
import {
  type BackendReason,
  Misconfigured,
  Protocol,
  Throttled,
  TimedOut,
  Unauthorized,
  Unreachable
} from "../../LockError.ts"

/** Whether the connection is at fault, so that another connection may do better. */
export const isConnectionError = ({ _tag }: BackendReason): boolean => _tag === "Unreachable" || _tag === "TimedOut"

/** The same reason with that outcome. */
export const withOutcome = (reason: BackendReason, outcome: "none" | "unknown"): BackendReason => {
  const { cause, detail } = reason
  const fields = { detail, outcome, ...(cause === undefined ? {} : { cause }) }
  switch (reason._tag) {
    case "Unreachable":
      return new Unreachable(fields)
    case "TimedOut":
      return new TimedOut({ ...fields, after: reason.after })
    case "Throttled":
      return new Throttled({ ...fields, retryAfter: reason.retryAfter })
    case "Unauthorized":
      return new Unauthorized(reason.isRetryable ? { ...fields, haveWorked: true } : fields)
    case "Misconfigured":
      return new Misconfigured(fields)
    case "Protocol":
      return new Protocol(fields)
  }
}

/**
 * The same reason, for a request that changed nothing: it was never sent, or was refused outright. Using this for a
 * request that may have been applied would orphan a lock.
 */
export const unapplied = (reason: BackendReason): BackendReason => withOutcome(reason, "none")

/**
 * `unapplied` for a request that was never sent. A timeout becomes `Unreachable`: there was no server to send it to.
 */
export const unsent = (reason: BackendReason): BackendReason =>
  reason._tag === "TimedOut"
    ? new Unreachable({
      detail: reason.detail,
      outcome: "none",
      ...(reason.cause === undefined ? {} : { cause: reason.cause })
    })
    : unapplied(reason)
