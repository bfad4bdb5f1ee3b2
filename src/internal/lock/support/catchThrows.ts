/**
 * Calls user-supplied code: a tracer, a metric, a clock, an observer. Its exceptions stop here, because other callers'
 * leases depend on the surrounding code.
 */
import * as Result from "effect/Result"

/** The result of `f`, or of `otherwise` if `f` throws. */
export const tryOr = <A>(f: () => A, otherwise: () => A): A => Result.getOrElse(Result.try(f), otherwise)

/** Calls `f` for its side effect, and ignores an exception. */
export const ignoreThrows = (f: () => void): void => {
  Result.try(f)
}
