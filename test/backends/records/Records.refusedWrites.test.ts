/** A store that refuses writes on a version which its reads still show. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import type { LockBackendError } from "effect-lock"
import * as Records from "effect-lock/layers/Records"
import { TestClock } from "effect/testing"
import { threshold, writeInProgress } from "../../../src/backends/records/spuriousConflicts.ts"
import { MemoryRecords } from "../../support/backends/memoryRecords.ts"
import { operationsWith } from "../../support/backends/operations.ts"

const operations = operationsWith({ ttl: "10 minutes", budget: "1 minute" })
const part = { permits: 1, limit: 2 }

/** A lock `k`, a permit of `p` and a released lock `free`. Then each write is answered by `state.answer`, if it is set. */
const refusing = Effect.gen(function*() {
  const memory = Object.assign(new MemoryRecords(), { tellsTime: true })
  const { write } = memory.store()
  const state: { answer?: ReturnType<typeof write> | undefined } = {}
  const locks = operations(yield* Records.make(memory.store({ write: (...args) => state.answer ?? write(...args) })))
  const [permits, free] = [locks.with({ key: "p", part }), locks.with({ key: "free" })]
  const [whole, permit] = [yield* locks.acquire("a"), yield* permits.acquire("b")]
  yield* free.release("c", (yield* free.acquire("c")).handle)
  const verbs = {
    "a first grant": locks.tryAcquire("d", { key: "new" }),
    "a later grant": free.tryAcquire("d"),
    "a renewal": locks.renew("a", whole.handle),
    "a release": locks.release("a", whole.handle),
    "a break": locks.breakLock("a", true),
    "a grant of a permit": permits.tryAcquire("d"),
    "a renewal of a permit": permits.renew("b", permit.handle),
    "a release of a permit": permits.release("b", permit.handle),
    "the check of the clock": Effect.andThen(Effect.sync(() => memory.ahead = 1e7), locks.tryAcquire("d"))
  }
  state.answer = Effect.undefined
  return { state, verbs }
})

const outcomeOf = (verb: Effect.Effect<unknown, LockBackendError>) =>
  Effect.match(verb, { onSuccess: () => "done", onFailure: ({ reason }) => reason._tag })

describe("refused writes that can't be contention", () => {
  it.effect("an operation fails with Throttled at first, then with Misconfigured, and succeeds once the store works", () =>
    Effect.gen(function*() {
      for (const name of Object.keys((yield* refusing).verbs)) {
        const { state, verbs } = yield* refusing
        const verb = outcomeOf(verbs[name as keyof typeof verbs])
        const early = yield* Effect.replicateEffect(verb, threshold.count)
        yield* TestClock.adjust(threshold.millis)
        const late = yield* verb
        state.answer = undefined
        assert.deepStrictEqual([...new Set(early), late, yield* verb], ["Throttled", "Misconfigured", "done"], name)
      }
    }))

  it.effect("an accepted write resets the count of refusals", () =>
    Effect.gen(function*() {
      const { state, verbs } = yield* refusing
      const renew = outcomeOf(verbs["a renewal"])
      for (let round = 0; round < 3; round++) {
        state.answer = Effect.undefined
        assert.strictEqual(yield* renew, "Throttled")
        yield* TestClock.adjust(threshold.millis)
        state.answer = undefined
        assert.strictEqual(yield* renew, "done")
      }
    }))

  it.effect("refusals because another write is in progress never become Misconfigured", () =>
    Effect.gen(function*() {
      const { state, verbs } = yield* refusing
      state.answer = Effect.fail(writeInProgress)
      for (let round = 0; round < 3; round++) {
        assert.strictEqual(yield* outcomeOf(verbs["a later grant"]), "Throttled")
        yield* TestClock.adjust(threshold.millis)
      }
    }))
})
