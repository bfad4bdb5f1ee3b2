/** A store that refuses writes on a version which its reads still show. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Option } from "effect"
import type { LockBackendError } from "effect-lock"
import * as Records from "effect-lock/layers/Records"
import { TestClock } from "effect/testing"
import { threshold, writeInProgress } from "../../../src/backends/records/spuriousConflicts.ts"
import { MemoryRecords } from "../../support/backends/memoryRecords.ts"

const [ttl, budget] = [Duration.minutes(10), Duration.minutes(1)]
const claim = (ownerId: string, key = "k") => ({ key, ownerId, ttl, budget, metadata: {}, willWait: false })
const part = { permits: 1, limit: 2 }

/** A lock `k`, a permit of `p` and a released lock `free`. Then each write is answered by `state.answer`, if it is set. */
const refusing = Effect.gen(function*() {
  const memory = Object.assign(new MemoryRecords(), { tellsTime: true })
  const { write } = memory.store()
  const state: { answer?: ReturnType<typeof write> | undefined } = {}
  const locks = yield* Records.make(memory.store({ write: (...args) => state.answer ?? write(...args) }))
  const grant = (request: Parameters<typeof locks.tryAcquire>[0]) =>
    Effect.map(locks.tryAcquire(request), (reply) => {
      assert(reply._tag === "Acquired")
      return { ...request, handle: reply.handle }
    })
  const release = (held: Effect.Success<ReturnType<typeof grant>>) =>
    locks.release({ ...held, handle: Option.some(held.handle), unanswered: false })
  const [whole, permit] = [yield* grant(claim("a")), yield* grant({ ...claim("b", "p"), part })]
  yield* release(yield* grant(claim("c", "free")))
  const verbs = {
    "a first grant": locks.tryAcquire(claim("d", "new")),
    "a later grant": locks.tryAcquire(claim("d", "free")),
    "a renewal": locks.renew(whole),
    "a release": release(whole),
    "a break": locks.break!({ ...claim("a"), now: true }),
    "a grant of a permit": locks.tryAcquire({ ...claim("d", "p"), part }),
    "a renewal of a permit": locks.renew(permit),
    "a release of a permit": release(permit),
    "the check of the clock": Effect.andThen(Effect.sync(() => memory.ahead = 1e7), locks.tryAcquire(claim("d")))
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
