import { Cause, Exit } from "effect"

/** How a call has ended, such as `completed`, `LockLost(Superseded)` or `InvalidLockRequest(supersede)`. */
export const outcomeOf = (exit: Exit.Exit<unknown, unknown>): string => {
  if (Exit.isSuccess(exit)) return "completed"
  return Cause.hasInterruptsOnly(exit.cause) ? "interrupted" : nameOf(Cause.squash(exit.cause))
}

/** An error's tag, with its field or reason. */
export const nameOf = (error: unknown): string => {
  const { _tag, field, reason }: { _tag?: string; field?: string; reason?: string | { _tag: string } } = Object(error)
  const detail = field ?? (typeof reason === "object" ? reason._tag : reason)
  return _tag === undefined ? String(error) : detail === undefined ? _tag : `${_tag}(${detail})`
}
