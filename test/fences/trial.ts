/**
 * Six processes increment one counter, and its value is compared with the number of acknowledged increments. The counter
 * is in a real resource behind one of the package's fences, not in the drill's counter server: that fence is under test.
 */
import { Effect } from "effect"
import * as path from "node:path"
import { temporaryFolder } from "../../src/cli/drill/temporaryFolder.ts"
import { type Child, start } from "../support/children.ts"
import { counterOf } from "./counters.ts"

/** When holders show their token. */
export type When = "never" | "write" | "read"

export interface Outcome {
  readonly acknowledged: number
  readonly refused: number
  /** Updates that were acknowledged, and are not in the counter. */
  readonly lost: number
}

export const folder = temporaryFolder("fences")

/** Starts the processes; `run` lets each of them do `rounds` increments, again until there is `enough`. */
export const crew = Effect.fn(function*(kind: string, location: string, ttl: number, processes = 6) {
  const directory = path.join(yield* folder, "locks")
  const counter = yield* counterOf(kind, location)
  const children = yield* Effect.forEach(
    Array.from({ length: processes }),
    () => start(import.meta.resolve("./worker.ts"), [kind, location, directory, String(ttl)]),
    { concurrency: "unbounded" }
  )
  yield* Effect.forEach(children, (child) => child.expect("ready"))

  const once = (when: When, rounds: number) =>
    Effect.gen(function*() {
      const before = yield* counter.read
      const answers = yield* Effect.forEach(
        children,
        (child: Child) => Effect.andThen(child.say(`${when} ${rounds}`), child.expect("did")),
        { concurrency: "unbounded" }
      )
      const sum = (nth: number) => answers.reduce((sum, words) => sum + Number(words[nth]), 0)
      const acknowledged = sum(0)
      return { acknowledged, refused: sum(1), lost: acknowledged - ((yield* counter.read) - before) }
    })

  return {
    run: (when: When, rounds: number, enough: (sofar: Outcome) => boolean = () => true) =>
      Effect.gen(function*() {
        let sofar: Outcome = { acknowledged: 0, refused: 0, lost: 0 }
        do {
          const { acknowledged, lost, refused } = yield* once(when, rounds)
          sofar = {
            acknowledged: sofar.acknowledged + acknowledged,
            refused: sofar.refused + refused,
            lost: sofar.lost + lost
          }
        } while (!enough(sofar))
        return sofar
      })
  }
})
