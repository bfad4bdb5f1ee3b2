/**
 * Replaces `src/cli/packaging.ts` in this package's copy of the command, so that it gives the library's advice.
 */

export const packageName: string = "effect-lock-effect3"

export { withOwnAdvice } from "./advice.ts"
