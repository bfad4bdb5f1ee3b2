/** A synchronous step outlasts the lease: time has passed, but no timer has run. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Layer } from "effect"
import { Lock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { acquire, fromLayer, type Locks } from "effect-lock/promises"
import { setImmediate } from "node:timers/promises"
import { onTestFinished, vi } from "vitest"
import { failure, nameOf } from "./calls.ts"

const stalling = () => {
  let millis = 0
  const nanos = () => BigInt(millis) * 1_000_000n
  const clock: Clock.Clock = {
    currentTimeMillisUnsafe: () => millis,
    currentTimeMillis: Effect.sync(() => millis),
    currentTimeNanosUnsafe: nanos,
    currentTimeNanos: Effect.sync(nanos),
    monotonicTimeNanosUnsafe: nanos,
    monotonicTimeNanos: Effect.sync(nanos),
    sleep: () => Effect.never
  }
  const layer = Layer.provideMerge(Memory.layer(), Layer.succeed(Clock.Clock, clock))
  const locks = fromLayer(layer)
  onTestFinished(locks.close)
  return { layer, locks, stall: () => void (millis += 60_000) }
}

const readers: Record<string, (signal: AbortSignal) => boolean> = {
  aborted: (signal) => signal.aborted,
  reason: (signal) => nameOf(signal.reason) === "LockLost(Expired)",
  throwIfAborted: (signal) => {
    try {
      signal.throwIfAborted()
      return false
    } catch {
      return true
    }
  }
}

const holders: Record<
  string,
  (given: ReturnType<typeof stalling>, work: (signal: AbortSignal) => void) => Promise<unknown>
> = {
  "withLock": ({ locks }, work) => locks.withLock("k", ({ signal }) => work(signal)),
  "a longer lease inside it": ({ locks }, work) => locks.withLock("k", () => underLongLease(locks, work)),
  "a longer lease that has a handle's signal": async ({ locks }, work) => {
    const lock = await acquire(locks, "k")
    await underLongLease(locks, work, lock.signal).finally(lock.release)
  },
  "Lock.tryPromise, before its first await": ({ layer }, work) =>
    Lock.tryPromise(async (signal) => work(signal)).pipe(Lock.guard("k"), Effect.provide(layer), Effect.runPromise),
  "Lock.tryPromise, later": ({ layer }, work) =>
    Lock.tryPromise((signal) => setImmediate(signal).then(work)).pipe(
      Lock.guard("k"),
      Effect.provide(layer),
      Effect.runPromise
    )
}

const underLongLease = (locks: Locks, work: (signal: AbortSignal) => void, signal?: AbortSignal) =>
  locks.withLock("long", { ttl: "1h", signal }, (held) => work(held.signal))

describe.each(Object.entries(holders))("after a stall in %s", (_, hold) => {
  it.each(Object.entries(readers))("%s reports the loss", async (_, isLost) => {
    const given = stalling()
    const observed: Array<boolean> = []
    const call = hold(given, (signal) => {
      observed.push(isLost(signal))
      given.stall()
      observed.push(isLost(signal))
    })
    assert.strictEqual(nameOf(await failure(call)), "LockLost(Expired)")
    assert.deepStrictEqual(observed, [false, true])
  })
})

it("uninterruptible work in Lock.tryPromise is not aborted after a stall, and its guard still fails", async () => {
  const { layer, stall } = stalling()
  const aborted: Array<boolean> = []
  const work = Lock.tryPromise(async (signal) => {
    stall()
    aborted.push(signal.aborted)
  })
  const call = work.pipe(Effect.uninterruptible, Lock.guard("k"), Effect.provide(layer), Effect.runPromise)
  assert.strictEqual(nameOf(await failure(call)), "LockLost(Expired)")
  assert.deepStrictEqual(aborted, [false])
})

it("a signal no longer reads the given signal after its call, so calls that pass theirs on form no chain", async () => {
  const { locks } = stalling()
  const given = new AbortController().signal
  const signal = await locks.withLock("k", { signal: given }, (held) => held.signal)
  const read = vi.fn(() => false)
  Object.defineProperty(given, "aborted", { get: read })
  assert.isFalse(signal.aborted)
  assert.lengthOf(read.mock.calls, 0)
})
