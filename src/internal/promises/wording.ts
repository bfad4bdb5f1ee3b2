/**
 * Errors and log lines for a reader who does not use Effect: advice that can be followed, and the reader's own stack.
 */
import { isLockError } from "../../LockError.ts"

/** A message of this library, with advice for `effect-lock/promises`. */
export const reworded = (message: string): string =>
  phrases.reduce((text, [phrase, instead]) => text.replace(phrase, instead), message)

/** An error for one caller. Many callers may share the original, so it is copied. A `LockLost` belongs to one call. */
export const forCaller = (error: unknown): unknown => {
  if (!isLockError(error)) return error
  if (error._tag === "LockLost") return withStack(error)
  if (error._tag === "LockBackendError") {
    return withStack(copy(error, { reason: copy(error.reason, { detail: reworded(error.reason.detail) }) }))
  }
  return withStack(Object.defineProperty(copy(error), "message", { value: reworded(error.message), writable: true }))
}

/** Gives an error the stack of the code that calls or awaits this. */
export const withStack = <E extends Error>(error: E): E => {
  Error.captureStackTrace?.(withoutStack(error), withStack)
  return error
}

/** Removes the stack of an error, and of our errors inside it: it only shows the fiber that ran the request. */
export const withoutStack = <E extends Error>(error: E): E => {
  for (let each: Error | undefined = error; each !== undefined; each = innerOf(each)) each.stack = String(each)
  return error
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const copy = <E extends Error>(error: E, fields?: object): E =>
  Reflect.construct(error.constructor, [{ ...error, ...fields }])

const innerOf = (error: Error): Error | undefined => {
  if (!isLockError(error)) return undefined
  return error._tag === "LockBackendError" ? error.reason : isLockError(error.cause) ? error.cause : undefined
}

const phrases: ReadonlyArray<readonly [phrase: RegExp, instead: string]> = [
  [/ or, if [a-z ]+, Lock\.break\(.*$/, " or see the holder with the command effect-lock inspect."],
  [/ with Lock\.inspect\(.*$/, " with the command effect-lock inspect."],
  [
    /Use the lease you have, or Lock\.detached .*$/,
    "If the holder does not await this call, limit its waiting, as with { wait: \"5s\" }."
  ],
  [/For at most n at once, take one of n locks with Lock\.withLockOfAny; or use/, "Use"],
  [/in one withLocks or guardAll\.$/, "in one call, as a list of keys."],
  [/Unless another fiber releases/, "Unless other code releases"],
  [/the layer's (defaults|options):/, "the $1:"],
  [/\b(the|The) layer (can't|instead)/, "$1 backend $2"]
]
