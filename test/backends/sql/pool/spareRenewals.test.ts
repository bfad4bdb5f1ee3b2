/** When renewals go over the spare client, and when they go back to the pool. */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Logger } from "effect"
import type { LockBackend } from "effect-lock"
import { TestClock } from "effect/testing"
import type { Failure } from "../../../../src/backends/sql/errors.ts"
import { withSpareFallback } from "../../../../src/backends/sql/pool/spareRenewals.ts"
import { rowLockedError } from "../../../../src/backends/sql/reasons.ts"
import { immediately } from "../../../support/immediately.ts"

const second = Duration.seconds(1)
const renewed = { _tag: "Renewed", handle: "1", grantedTtl: second } as const

/** The pool never answers for the key "silent". */
const setUp = (onSpare: Effect.Effect<typeof renewed, Failure> = Effect.succeed(renewed)) => {
  const ways: Array<string> = []
  const via = (way: string) => Effect.sync(() => ways.push(way))
  const renew = withSpareFallback(
    ({ key }) => key === "silent" ? Effect.never : Effect.as(via("pool"), renewed),
    { lend: Effect.succeed({ renew: () => Effect.andThen(via("spare"), onSpare) }), isMissing: () => false },
    "postgres"
  )
  const send = (key: string) => {
    const request: Parameters<LockBackend["Service"]["renew"]>[0] = {
      key,
      ownerId: "a",
      handle: "1",
      ttl: second,
      budget: second
    }
    return Effect.provide(renew(request), Logger.layer([]))
  }
  const silentFor = (millis: number) =>
    Effect.flatMap(
      Effect.forkChild(send("silent"), immediately),
      (fiber) => Effect.andThen(TestClock.adjust(millis), Fiber.interrupt(fiber))
    )
  return { send, silentFor, ways }
}

it.effect("after a timeout, renewals go over the spare for five seconds", () =>
  Effect.gen(function*() {
    const { send, silentFor, ways } = setUp()
    yield* silentFor(1000)
    for (const pause of [0, 4900, 200]) yield* Effect.andThen(TestClock.adjust(pause), send("k"))
    assert.deepStrictEqual(ways, ["spare", "spare", "pool"])
  }))

it.effect("a renewal that is interrupted before its timeout has not timed out, but another beside it has", () =>
  Effect.gen(function*() {
    const { send, silentFor, ways } = setUp()
    yield* silentFor(500)
    yield* Effect.andThen(TestClock.adjust(1000), send("k"))
    yield* Effect.forkChild(Effect.delay(send("silent"), 100), immediately)
    yield* silentFor(500)
    yield* Effect.andThen(TestClock.adjust(1000), send("k"))
    assert.deepStrictEqual(ways, ["pool", "spare"])
  }))

it.effect("renewals stay on a pool that answers a later one", () =>
  Effect.gen(function*() {
    const { send, silentFor, ways } = setUp()
    yield* Effect.forkChild(Effect.delay(send("k"), 500), immediately)
    yield* Effect.andThen(silentFor(1000), send("k"))
    assert.deepStrictEqual(ways, ["pool", "pool"])
  }))

it.effect("renewals go back to the pool if the spare fails", () =>
  Effect.gen(function*() {
    const { send, silentFor, ways } = setUp(Effect.fail(rowLockedError))
    yield* silentFor(1000)
    yield* Effect.andThen(send("k"), send("k"))
    assert.deepStrictEqual(ways, ["spare", "pool", "pool"])
  }))

it.effect("renewals go back to the pool if the spare is as silent", () =>
  Effect.gen(function*() {
    const { send, silentFor, ways } = setUp(Effect.never)
    yield* Effect.andThen(silentFor(1000), silentFor(1000))
    yield* Effect.forkChild(send("k"), immediately)
    assert.deepStrictEqual(ways, ["spare", "pool"])
  }))
