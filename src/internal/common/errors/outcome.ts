/**
 * Sets the `outcome` field of a backend failure. That field says whether the request may have taken effect.
 */
import {
  type BackendReason,
  Misconfigured,
  Protocol,
  Throttled,
  TimedOut,
  Unauthorized,
  Unreachable
} from "../../../LockError.ts"
import { withTraitsOf } from "./reasonTraits.ts"

/** A copy of `reason` with the given `outcome`. */
export const withOutcome = (reason: BackendReason, outcome: "none" | "unknown"): BackendReason =>
  withTraitsOf([reason], copyOf(reason, outcome))

const copyOf = (reason: BackendReason, outcome: "none" | "unknown"): BackendReason => {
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
