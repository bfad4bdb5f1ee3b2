/** Runs steps against a store of marks, and checks their outcomes. */
import { assert } from "@effect/vitest"
import { Effect } from "effect"
import { Once } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"

export interface StepOptions {
  readonly fingerprint?: string
  readonly fails?: boolean
  readonly meanwhile?: Effect.Effect<unknown, unknown>
}

/** Runs a step as a new process would. Returns the outcome, and how often the work ran. */
export const runStep = <E>(
  store: Once.MarkStore<E>,
  key: string,
  { fails = false, fingerprint = "1", meanwhile = Effect.void }: StepOptions = {}
) =>
  Effect.suspend(() => {
    let runs = 0
    const { step } = Once.marks(store, { fingerprint, ifFailed: "stop" })
    const work = Effect.suspend(() => {
      runs++
      return fails ? Effect.fail({ _tag: "Broken" } as const) : Effect.orDie(meanwhile)
    })
    // A key of a step may be longer than a lock's.
    return Once.run("steps", step(key, () => work)).pipe(
      Effect.match({ onFailure: (error) => error, onSuccess: ({ _tag }) => ({ _tag }) }),
      Effect.map((outcome) => ({ outcome, tag: (outcome as { readonly _tag: string })._tag, runs })),
      Effect.provide(Memory.layer())
    )
  })

export const expectOutcome = <E>(store: Once.MarkStore<E>, key: string, tag: string, options?: StepOptions) =>
  Effect.map(runStep(store, key, options), (answer) => {
    assert.strictEqual(answer.tag, tag, `${key}: ${String(answer.outcome)}`)
    assert.strictEqual(answer.runs, tag === "Done" || tag === "Broken" ? 1 : 0, key)
    return answer.outcome
  })

export const long = `refund/${"x".repeat(250)}`
const alike = ["refund/Ab9x", "refund/aB9X", "refund/Ab9x ", "refund/Áb9x", long, long.toUpperCase(), `${long}y`]

export const keepsApart = <E>(store: Once.MarkStore<E>) =>
  Effect.gen(function*() {
    for (const key of alike) yield* expectOutcome(store, key, "Done")
    for (const key of alike) yield* expectOutcome(store, key, "AlreadyDone")
    for (const key of alike) yield* expectOutcome(store, key, "DoneDifferently", { fingerprint: "2" })
  })
