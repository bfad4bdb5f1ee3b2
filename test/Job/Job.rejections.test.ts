/** A job with a tick every minute, whose server rejects requests. Times are seconds. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Option } from "effect"
import { Job, Lock, LockBackendError, Unauthorized } from "effect-lock"
import { TestClock } from "effect/testing"
import { isRecordKey } from "../../src/internal/job/storage/format.ts"
import type { Service } from "../support/stubBackend.ts"
import { instances, pass, tickOfRun } from "./instances.ts"

const schedule = Job.every("1 minute")
const work = Effect.sleep("1 second")

const rejectingWrites = (isRejected: (time: number, key: string) => boolean) => (real: Service): Partial<Service> => {
  const reason = new Unauthorized({ detail: "denied", outcome: "none" })
  const wrap =
    <Request extends { readonly key: string }, A>(send: (request: Request) => Effect.Effect<A, LockBackendError>) =>
    (request: Request) =>
      Effect.flatMap(Clock.currentTimeMillis, (now) =>
        isRejected(now / 1000, request.key)
          ? Effect.fail(new LockBackendError({ backend: "memory", operation: "acquire", key: request.key, reason }))
          : send(request))
  return {
    tryAcquire: wrap(real.tryAcquire),
    renew: wrap(real.renew),
    release: wrap(real.release),
    break: wrap(real.break!)
  }
}

describe("a run whose result the server rejects", () => {
  it.effect("records it once the rejections end, so that the next tick runs", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const briefly = rejectingWrites((time) => time >= 61 && time < 62.5)
      const { on } = yield* all.begin("a", work, { schedule, ttl: "3 minutes" }, briefly)
      yield* TestClock.adjust("64 seconds")
      assert.isTrue(Option.isSome((yield* on(Job.status("k"))).lastSuccess))
      yield* pass(1)
      assert.deepStrictEqual(all.begun(), ["a begins 1", "a begins 2"])
    }))

  it.effect.each([
    { when: "after five seconds", from: 61, by: 66 },
    { when: "after its outageBudget", from: 61, by: 62, outageBudget: 1000 },
    { when: "at once if its start was rejected too", from: 60, by: 61 },
    { when: "at once at a shutdown", from: 61, by: 61, shutsDown: true }
  ])("gives up and begins its cooldown $when", ({ by, from, outageBudget, shutsDown }) =>
    Effect.gen(function*() {
      const all = yield* instances
      const forGood = rejectingWrites((time, key) => time >= from && isRecordKey(key))
      const { fiber, on } = yield* all.begin("a", work, { schedule, outageBudget }, forGood)
      yield* TestClock.adjust(by * 1000 + 100)
      if (shutsDown) yield* Fiber.interrupt(fiber)
      assert.isTrue((yield* on(Lock.inspect("k")))[0]?.rests)
      assert.lengthOf(all.linesWith("could not write its record"), 1)
    }))

  it.effect("begins its cooldown before the lease expires, and then goes on retrying", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const allButReleases = (real: Service) => ({
        ...rejectingWrites((time) => time >= 61 && time < 64.4)(real),
        release: real.release
      })
      const { on } = yield* all.begin("a", work, { schedule, ttl: "4 seconds" }, allButReleases)
      yield* TestClock.adjust("63 seconds")
      assert.isTrue((yield* on(Lock.inspect("k")))[0]?.rests)
      assert.isTrue(Option.isNone((yield* on(Job.status("k"))).lastSuccess))
      yield* TestClock.adjust("2 seconds")
      assert.isTrue(Option.isSome((yield* on(Job.status("k"))).lastSuccess))
    }))

  it.effect.each([
    { when: "it has outlasted a tick", lasts: 70, isRejected: true, warnings: ["misses", "may still run"] },
    { when: "it has outlasted no tick", lasts: 10, isRejected: true, warnings: [] },
    { when: "its end is recorded", lasts: 70, isRejected: false, warnings: ["misses"] }
  ])(
    "warns that a missed tick may still run only if that is true: $when",
    ({ isRejected, lasts, warnings }) =>
      Effect.gen(function*() {
        const all = yield* instances
        const longOnce = Effect.flatMap(tickOfRun, (tick) => Effect.sleep(tick === 1 ? lasts * 1000 : 0))
        const faults = rejectingWrites((time, key) => isRejected && time >= 61 && isRecordKey(key))
        yield* all.begin("a", longOnce, { schedule }, faults)
        yield* TestClock.adjust("170 seconds")
        assert.deepStrictEqual(all.lines.flatMap((line) => /misses|may still run/.exec(line) ?? []), warnings)
      })
  )

  it.effect.each([
    { when: "end just before the next tick", lasts: 54 },
    { when: "go on past the next tick", lasts: 57 }
  ])("is not repeated by a standby if the retries $when", ({ lasts }) =>
    Effect.gen(function*() {
      const all = yield* instances
      const longOnce = Effect.flatMap(tickOfRun, (tick) => Effect.sleep(tick === 1 ? lasts * 1000 : 0))
      const noNewLocks = (real: Service) => ({
        ...rejectingWrites((time) => time >= 61)(real),
        renew: real.renew,
        release: real.release
      })
      yield* all.begin("a", longOnce, { schedule }, noNewLocks)
      yield* all.begin("b", longOnce, { schedule })
      yield* pass(2)
      yield* TestClock.adjust("20 seconds")
      assert.deepStrictEqual(all.runs, ["a begins 1", "a done 2", "b begins 2", "b done 2"])
      assert.isEmpty(all.linesWith("is taken over"))
    }))
})
