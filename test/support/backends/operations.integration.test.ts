import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect } from "effect"
import { backends, isMissing } from "../everyBackend.ts"
import { present } from "./diskLocks.ts"
import { operationsWith } from "./operations.ts"

// On the real clock, a busy machine would exceed this budget.
const operations = operationsWith({ ttl: "1 minute", budget: "1 second" })

describe("a real server under the test clock", () => {
  for (const backend of backends) {
    it.effect.skipIf(isMissing(backend))(
      `${backend.name} starts and answers while that clock stands still`,
      () =>
        Effect.gen(function*() {
          // Some backends compare their clock with the server's.
          yield* present
          const before = yield* Clock.currentTimeMillis
          const make = yield* backend.start
          const [one, other] = [operations(yield* make("kit")), operations(yield* make("kit"))]
          const { handle } = yield* one.acquire("a")
          yield* other.expectRefusal("b")
          assert.deepStrictEqual(yield* other.holders, ["a"])
          assert.strictEqual(yield* one.release("a", handle), "Released")
          assert.strictEqual(yield* Clock.currentTimeMillis, before)
        })
    )
  }
})
