/**
 * Logs a warning about a setting once in a process, however many calls meet it.
 */
import * as Effect from "effect/Effect"
import type * as Fiber from "effect/Fiber"
import { sharedReference } from "../copies/copies.ts"
import { logWarning } from "./log.ts"

/**
 * Reports a warning. Each distinct `text` is logged only once. `details` returns extra text to append.
 *
 * @category models
 */
export type Warn = (text: string, details?: () => string) => void

/**
 * The warnings that this process has logged. Provide a new set to have them logged again.
 *
 * @category references
 */
export const Warned = sharedReference("effect-lock/Warned", () => new Set())

/**
 * Logs a warning unless the process has logged it before.
 *
 * @category validation
 */
export const warnOnce = (
  fiber: Fiber.Fiber<unknown, unknown>,
  log: (line: string) => void,
  ...[text, details]: Parameters<Warn>
): void => {
  const warned = fiber.getRef(Warned)
  // Stop after 200 distinct warnings. A warning may quote data, and would then fill the log and memory.
  if (warned.has(text) || warned.size >= 200) return
  warned.add(text)
  log(details === undefined ? text : `${text} ${details()}`)
}

/**
 * Runs a check, and logs each of its warnings unless the process has logged it before.
 *
 * @category validation
 */
export const warning = <A>(check: (warn: Warn) => A): Effect.Effect<A> =>
  Effect.withFiber((fiber) => {
    const lines: Array<string> = []
    const checked = check((...warning) => warnOnce(fiber, (line) => lines.push(line), ...warning))
    return Effect.as(Effect.forEach(lines, (line) => logWarning(line), { discard: true }), checked)
  })
