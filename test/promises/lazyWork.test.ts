/** Async work that returns a generator, an Effect or an Observable instead of running it. */
import { afterEach, assert, beforeEach, describe, it } from "@effect/vitest"
import { Effect, Exit, Option } from "effect"
import { InvalidLockRequest, LockLost } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { fromLayer, type Locks } from "effect-lock/promises"
import { jobStatus, lead, schedule } from "effect-lock/promises/jobs"
import { vi } from "vitest"
import { failure, isFree, linesAndLogger } from "./calls.ts"

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

/** The members of an Observable of RxJS. */
const observable = { subscribe() {}, pipe() {}, "@@observable"() {} }

const strict = new Proxy(
  {},
  { has: () => assert.fail(), get: (_, name) => name === "then" ? undefined : assert.fail() }
)

const lazy: Record<string, readonly [work: () => unknown, message: RegExp]> = {
  "an async generator": [async function*() {}, /result is a generator, which has not run.* iterates over it/],
  "a promise of an async generator": [async () => (async function*() {})(), /result is a generator/],
  "a generator": [function*() {}, /result is a generator/],
  "an Effect": [() => Effect.sync(() => 1), /result is an Effect.* Effect\.runPromise/],
  "a promise of an Effect": [async () => Effect.sync(() => 1), /result is an Effect/],
  "an Observable": [() => observable, /result is an Observable.* lastValueFrom/],
  "a promise of an Observable": [async () => observable, /result is an Observable/]
}

const finished: Record<string, () => unknown> = {
  "an Exit": () => Exit.fail("no"),
  "an Option": () => Option.some(1),
  "a tagged error": () => new LockLost({ key: "k", ownerId: "a", reason: "Gone" }),
  "an array's iterator": () => [1].values(),
  "a promise of a generator over what it has read": async () => (function*() {})(),
  "a Subject": () => ({ ...observable, next() {} }),
  "a Redux store": () => ({ subscribe() {}, "@@observable"() {} }),
  "a stream that has a method named subscribe": () => ({ subscribe() {}, pipe() {} }),
  "an Effect in an object": () => ({ effect: Effect.sync(() => 1) }),
  "a proxy that rejects unknown properties": () => strict
}

/** Runs `use`, and returns the lines that the locks have logged. */
const linesOf = async (use: (locks: Locks) => Promise<unknown>): Promise<string> => {
  const { lines, logger } = linesAndLogger()
  const locks = fromLayer(Memory.layer(), { logger })
  await use(locks)
  await locks.close()
  return lines.join("\n")
}

/** Whether a job records a success within a few ticks. */
const succeedsAsJob = async (locks: Locks, work: () => unknown): Promise<boolean> => {
  await Promise.all([schedule(locks, "k", { every: "2s", atMostFor: "1s" }, work), vi.advanceTimersByTimeAsync(5000)])
  return (await jobStatus(locks, "k")).lastSuccess !== null
}

describe.for(Object.entries(lazy))("work that returns %s", ([, [work, message]]) => {
  it("is refused, and its lock is released without a cooldown", () =>
    linesOf(async (locks) => {
      const calls = [
        () => locks.withLock("k", { restFor: "1h" }, work),
        () => locks.withLock(["j", "k"], work),
        () => locks.withLockIfAvailable("k", work)
      ]
      for (const call of calls) {
        const error = await failure(call())
        assert.instanceOf(error, InvalidLockRequest)
        assert.match(error.message, message)
        assert.isTrue(await isFree(locks))
      }
    }))

  it("fails a job's run", async () =>
    assert.match(await linesOf(async (locks) => assert.isFalse(await succeedsAsJob(locks, work))), message))

  it("fails a leader's term", async () =>
    assert.match(
      await linesOf((locks) => Promise.all([lead(locks, "k", work), vi.advanceTimersByTimeAsync(5000)])),
      message
    ))
})

it.for(Object.entries(finished))("work that returns %s succeeds", async ([, work]) => {
  await linesOf(async (locks) => {
    await locks.withLock("call", work)
    assert.isTrue(await succeedsAsJob(locks, work))
  })
})
