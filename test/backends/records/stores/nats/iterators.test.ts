import { assert, describe, it } from "@effect/vitest"
import { Deferred, Effect, Fiber, Stream } from "effect"
import { TestClock } from "effect/testing"
import { sender, unreachable } from "../../../../../src/backends/records/clients/requests.ts"
import { type Items, keysOf } from "../../../../../src/backends/records/stores/nats/iterators.ts"

/** Like the driver's iterator: it yields `keys`, and then ends or, with `onStall`, never answers again. */
const iterator = (keys: ReadonlyArray<string>, stop: () => void, onStall?: () => void): Items<string> => ({
  stop,
  async *[Symbol.asyncIterator]() {
    yield* keys
    if (onStall !== undefined) await new Promise(onStall)
  }
})

const send = sender(unreachable)

describe("the keys of a NATS bucket", () => {
  it.effect("a key that the driver repeats is listed once", () =>
    Effect.gen(function*() {
      const keys = yield* Stream.runCollect(keysOf(send, async () => iterator(["a", "b", "a"], () => {})))
      assert.deepStrictEqual(keys, ["a", "b"])
    }))

  it.effect("a listing that never ends is stopped, and a second one adds the missing keys", () =>
    Effect.gen(function*() {
      const stalled = yield* Deferred.make<void>()
      const stopped: Array<string> = []
      const listings = [
        iterator(["a", "b"], () => stopped.push("first"), () => Deferred.doneUnsafe(stalled, Effect.void)),
        iterator(["b", "c", "a"], () => stopped.push("second"))
      ]
      const listing = yield* Effect.forkChild(Stream.runCollect(keysOf(send, async () => listings.shift()!)))
      yield* Deferred.await(stalled)
      yield* TestClock.adjust("2 seconds")
      assert.deepStrictEqual(yield* Fiber.join(listing), ["a", "b", "c"])
      assert.strictEqual(stopped[0], "first")
    }))
})
