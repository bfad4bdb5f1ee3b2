import { Effect } from "effect"
import * as Memory from "effect-lock/layers/Memory"
import { BackendLaws } from "effect-lock/testing"
import { virtualTime } from "effect-lock/testing/vitest"
import { testLaws } from "../../support/testLaws.ts"

await testLaws(
  "Memory keeps the laws",
  Effect.gen(function*() {
    const store = yield* Memory.makeStore()
    return BackendLaws.LawEnvironment.make({
      ...virtualTime,
      first: yield* Memory.make({ store }),
      second: yield* Memory.make({ store }),
      withNamespace: (namespace) => Memory.make({ store, namespace })
    })
  }),
  { clock: "virtual" }
)
