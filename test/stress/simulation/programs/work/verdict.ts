/** From a seed to a verdict on misbehaving work: generates a program, runs and checks it, and shrinks a failure. */
import type { Violation } from "../checker.ts"
import { checkHistory } from "./checker.ts"
import type { History } from "./history.ts"
import { generate, type Program, simplerPrograms } from "./program.ts"
import { run } from "./run.ts"

/** A history and the first rule that it breaks. If there is one, the history is that of the smallest such program. */
export interface Verdict {
  readonly history: History
  readonly violation: Violation | undefined
}

export const check = async (seed: number, backend: Program["backend"], keepHistory = false): Promise<Verdict> => {
  const history = await run(generate(seed, backend), keepHistory)
  const [violation] = checkHistory(history)
  return violation === undefined ? { history, violation } : smallestOf(history.program, violation.rule)
}

/** The program, and what happened in it, as far as that was kept. */
export const storyOf = ({ program: { events, tasks, ...setting }, world }: History): ReadonlyArray<string> => [
  ...[setting, ...tasks, ...events].map((each) => JSON.stringify(each)),
  ...world.history ?? []
]

const smallestOf = async (program: Program, rule: string): Promise<Verdict> => {
  const violationIn = (history: History) => checkHistory(history).find((violation) => violation.rule === rule)
  for (const simpler of simplerPrograms(program)) {
    if (violationIn(await run(simpler)) !== undefined) return smallestOf(simpler, rule)
  }
  const history = await run(program, true)
  return { history, violation: violationIn(history) ?? { rule, detail: "the program passes when it is run again" } }
}
