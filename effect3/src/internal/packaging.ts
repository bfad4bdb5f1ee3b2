/**
 * Replaces `src/internal/common/copies/packaging.ts` in this package. Its command then gives the library's advice, and its
 * copies share their state only with each other.
 */

export const packageName: string = "effect-lock-effect3"

export { withOwnAdvice } from "./advice.ts"
