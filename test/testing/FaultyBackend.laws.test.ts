import { Effect } from "effect"
import * as Memory from "effect-lock/layers/Memory"
import { BackendLaws, FaultyBackend } from "effect-lock/testing"
import { virtualTime } from "effect-lock/testing/vitest"
import { testLaws } from "../support/testLaws.ts"

await testLaws(
  "FaultyBackend without faults keeps the laws of the backend behind it",
  Effect.gen(function*() {
    const store = yield* Memory.makeStore()
    const make = (namespace?: string) =>
      Effect.map(Effect.flatMap(Memory.make({ store, namespace }), FaultyBackend.make), ({ service }) => service)
    return BackendLaws.LawEnvironment.make({
      ...virtualTime,
      first: yield* make(),
      second: yield* make(),
      withNamespace: make,
      acquisitions: 100
    })
  }),
  { clock: "virtual" }
)
