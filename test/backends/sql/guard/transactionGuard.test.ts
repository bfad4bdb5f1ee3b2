/** The guard's time limits, on the test clock. The other files of this folder test its protocol on real databases. */
import { assert, it } from "@effect/vitest"
import { Effect, Fiber, Latch, Option } from "effect"
import { TestClock } from "effect/testing"
import { assertHeldIn, type Transaction } from "../../../../src/backends/sql/guard/transactionGuard.ts"
import { immediately } from "../../../support/immediately.ts"

it.effect("the guard does not wait for a cancellation that a full PgBouncer never confirms", () =>
  Effect.gen(function*() {
    const [isCancelled, isConfirmed] = [yield* Latch.make(), yield* Latch.make()]
    let isRecorded = false
    const transaction: Transaction<never> = {
      run: () => Effect.sync(() => isRecorded = true),
      selectVerdict: () => Effect.sync(() => isRecorded ? "Held" : "Unrecorded"),
      sendOutside: () => Effect.onInterrupt(Effect.never, () => Effect.andThen(isCancelled.open, isConfirmed.await))
    }
    const guard = yield* Effect.forkChild(
      assertHeldIn(
        transaction,
        { dialect: "pg", table: "effect_lock", namespace: "", idleLimit: undefined, sendOnLayerClient: undefined },
        { key: "k", ownerId: "ann", fencingToken: Option.some(2n) }
      ),
      immediately
    )
    yield* Effect.addFinalizer(() => isConfirmed.open)

    yield* TestClock.adjust("1999 millis")
    assert.isFalse(isCancelled.isOpen())
    yield* TestClock.adjust("101 millis")
    assert.isTrue(isCancelled.isOpen())
    assert.isTrue(isRecorded)
    yield* Fiber.join(guard)
  }))
