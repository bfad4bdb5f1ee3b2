/**
 * Warns of a URL or a promise in place of options. Such a value has no fields, so it passes the check of their names.
 */
import { checkMisplaced, isMisplaced, warning } from "../../internal/contract/optionWarnings.ts"
import type { Runner } from "./runners.ts"

/** Logs the warning with the runner's logger. Locks that have their own runtime do not connect for that. */
export const warnIfMisplaced = (runner: Runner, subject: string, given: unknown): void => {
  if (!isMisplaced(given)) return
  const fork = runner.forkWithoutBackend ?? runner.fork
  fork(warning((warn) => checkMisplaced(subject, given, warn)))
}
