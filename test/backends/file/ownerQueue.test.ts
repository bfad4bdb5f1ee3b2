import { assert, describe, it } from "@effect/vitest"
import { Deferred, Effect, Exit, Fiber } from "effect"
import * as OwnerQueue from "../../../src/backends/file/ownerQueue.ts"
import { immediately } from "../../support/immediately.ts"

/** An operation that logs its beginning and end, and runs until the test ends it. */
const verbs = () => {
  const log: Array<string> = []
  const verb = (name: string, end: Deferred.Deferred<void> = Deferred.makeUnsafe()) => ({
    end: Deferred.succeed(end, undefined),
    run: () =>
      Effect.gen(function*() {
        log.push(`${name} begins`)
        yield* Deferred.await(end)
        log.push(`${name} ends`)
        return name
      })
  })
  return { log, verb }
}

describe("the queue of an owner id's operations", () => {
  it.effect("the operations of one owner id run in sequence, and those of other owner ids run concurrently", () =>
    Effect.gen(function*() {
      const turns = OwnerQueue.make()
      const { log, verb } = verbs()
      const [first, second, other] = [verb("first"), verb("second"), verb("other")]
      const a = yield* Effect.forkChild(OwnerQueue.run(turns, "a", first.run), immediately)
      const b = yield* Effect.forkChild(OwnerQueue.run(turns, "a", second.run), immediately)
      const c = yield* Effect.forkChild(OwnerQueue.run(turns, "b", other.run), immediately)
      assert.deepStrictEqual(log, ["first begins", "other begins"])
      yield* other.end
      yield* second.end
      yield* first.end
      yield* Effect.forEach([a, b, c], Fiber.join)
      assert.deepStrictEqual(log, [
        "first begins",
        "other begins",
        "other ends",
        "first ends",
        "second begins",
        "second ends"
      ])
      assert.strictEqual(turns.size, 0)
    }))

  it.effect("a queued operation can be interrupted, and the next one still runs", () =>
    Effect.gen(function*() {
      const turns = OwnerQueue.make()
      const { log, verb } = verbs()
      const [first, second, third] = [verb("first"), verb("second"), verb("third")]
      const a = yield* Effect.forkChild(OwnerQueue.run(turns, "a", first.run), immediately)
      const b = yield* Effect.forkChild(OwnerQueue.run(turns, "a", second.run), immediately)
      const c = yield* Effect.forkChild(OwnerQueue.run(turns, "a", third.run), immediately)
      yield* Fiber.interrupt(b)
      yield* first.end
      yield* third.end
      yield* Effect.forEach([a, c], Fiber.join)
      assert.deepStrictEqual(log, ["first begins", "first ends", "third begins", "third ends"])
      assert.strictEqual(turns.size, 0)
    }))

  it.effect("an interrupted operation runs to its end, and its result is undone before the next one begins", () =>
    Effect.gen(function*() {
      const turns = OwnerQueue.make()
      const { log, verb } = verbs()
      const [first, second] = [verb("first"), verb("second")]
      const undo = (answer: string) => Effect.sync(() => log.push(`${answer} is undone`)).pipe(Effect.asVoid)
      const a = yield* Effect.forkChild(OwnerQueue.run(turns, "a", first.run, undo), immediately)
      const b = yield* Effect.forkChild(OwnerQueue.run(turns, "a", second.run, undo), immediately)
      const interrupting = yield* Effect.forkChild(Fiber.interrupt(a), immediately)
      yield* second.end
      yield* first.end
      yield* Fiber.join(interrupting)
      assert.strictEqual(yield* Fiber.join(b), "second")
      assert.deepStrictEqual(log, ["first begins", "first ends", "first is undone", "second begins", "second ends"])
      assert(Exit.isFailure(yield* Fiber.await(a)))
      assert.strictEqual(turns.size, 0)
    }))

  it.effect("giveUp affects the running and the queued operations, but not later ones", () =>
    Effect.gen(function*() {
      const turns = OwnerQueue.make()
      const givenUpFlags: Array<boolean> = []
      const end = Deferred.makeUnsafe<void>()
      const recordGivenUp = (owner: OwnerQueue.OwnerState) => Effect.sync(() => givenUpFlags.push(owner.givenUp))
      const running = yield* Effect.forkChild(
        OwnerQueue.run(turns, "a", (owner) => Effect.andThen(Deferred.await(end), recordGivenUp(owner))),
        immediately
      )
      const waiting = yield* Effect.forkChild(OwnerQueue.run(turns, "a", recordGivenUp), immediately)
      OwnerQueue.giveUp(turns, "a")
      OwnerQueue.giveUp(turns, "nobody")
      yield* Deferred.succeed(end, undefined)
      yield* Effect.forEach([running, waiting], Fiber.join)
      yield* OwnerQueue.run(turns, "a", recordGivenUp)
      assert.deepStrictEqual(givenUpFlags, [true, true, false])
      assert.strictEqual(turns.size, 0)
    }))

  it.effect("the next operation runs after one fails or dies", () =>
    Effect.gen(function*() {
      const turns = OwnerQueue.make()
      yield* Effect.exit(OwnerQueue.run(turns, "a", () => Effect.fail("no")))
      yield* Effect.exit(OwnerQueue.run(turns, "a", () => Effect.die("never")))
      yield* Effect.exit(OwnerQueue.run(turns, "a", () => {
        throw new Error("before it began")
      }))
      assert.strictEqual(turns.size, 0)
      assert.strictEqual(yield* OwnerQueue.run(turns, "a", () => Effect.succeed(1)), 1)
    }))
})
