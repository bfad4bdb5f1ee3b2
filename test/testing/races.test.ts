/** The laws about races, on stores that check a condition and write later, and on correct ones under load. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Option, Stream } from "effect"
import { type LockBackend, Throttled } from "effect-lock"
import type { Store } from "effect-lock/layers/Records"
import { BackendLaws, RecordLaws } from "effect-lock/testing"
import { virtualTime } from "effect-lock/testing/vitest"
import { TestClock } from "effect/testing"
import { MemoryRecords } from "../support/backends/memoryRecords.ts"

type Environment = BackendLaws.LawEnvironment["Service"]

const laws = BackendLaws.all.filter(({ id }) => id.startsWith("concurrency/race-"))

/** Returns each law's finding, and asserts that no lock is held afterwards. */
const findingsOf = Effect.fnUntraced(function*(store: Store, change?: (environment: Environment) => Environment) {
  const environment = yield* RecordLaws.environment(store, { ...virtualTime, races: 8 })
  const findings = yield* Stream.runCollect(BackendLaws.verify(laws)).pipe(
    Effect.provideService(BackendLaws.LawEnvironment, change?.(environment) ?? environment)
  )
  assert.isEmpty(yield* Stream.runCollect(environment.first.list!("")))
  return findings.map((finding) => finding._tag === "Broken" ? finding.violation.found : finding._tag)
})

/** Writes that `isLate` are applied some time after their check. The others are atomic. */
const writesLater = (isLate: (version: string | undefined, writes: number) => boolean): Store => {
  const memory = new MemoryRecords()
  const real = memory.store()
  let writes = 0
  return memory.store({
    // The backend's own check sends its writes one after the other, so this store passes it.
    isConditional: false,
    write: (name, text, version, timeout) =>
      isLate(version, ++writes)
        ? Effect.flatMap(
          real.read(name, timeout),
          (findingsOf) => Effect.sync(() => findingsOf?.version === version ? memory.set(name, text) : undefined)
        )
        : real.write(name, text, version, timeout)
  })
}

describe("the laws about races", () => {
  it.effect("the race for a new key catches a store that checks and creates in two steps, as MinIO with several pools does", () =>
    Effect.gen(function*() {
      const findings = yield* findingsOf(writesLater((version) => version === undefined))
      assert.match(findings.join(), /^\d of 4 Acquired, in race 1 of 8,Kept$/)
    }))

  it.effect("the race for a used key catches a store that begins to check and replace in two steps, as an old NATS cluster does", () =>
    Effect.gen(function*() {
      let from = Infinity
      const store = writesLater((version, writes) => {
        if (version === undefined) from = writes + 15
        return version !== undefined && writes > from
      })
      assert.match((yield* findingsOf(store)).join(), /^Kept,\d of 4 Acquired, in race [2-8] of 8$/)
    }))

  it.effect("a store that throttles writers passes both races", () =>
    Effect.gen(function*() {
      const real = new MemoryRecords().store()
      const busy = new Throttled({ detail: "one write at a time", retryAfter: Option.none() })
      // Slows the winning write, so that the other writers fail before they can see the winner.
      const slowly = Effect.replicateEffect(Effect.yieldNow, 20)
      let [writing, throttled] = [0, 0]
      const write: Store["write"] = (...args) =>
        Effect.acquireUseRelease(
          Effect.sync(() => ++writing),
          (count) =>
            count > 1
              ? Effect.andThen(Effect.sync(() => throttled++), Effect.fail(busy))
              : Effect.andThen(slowly, real.write(...args)),
          () => Effect.sync(() => writing--)
        )
      assert.deepStrictEqual(yield* findingsOf({ ...real, write }), ["Kept", "Kept"])
      assert.isAbove(throttled, 0)
    }))

  it.effect("a correct store passes if the machine stalls until the winner's lease has expired", () =>
    Effect.gen(function*() {
      let [attempts, hasStalled] = [0, false]
      const stalling = (service: LockBackend["Service"]): LockBackend["Service"] => ({
        ...service,
        tryAcquire: (request) =>
          Effect.gen(function*() {
            if (++attempts !== 2) return yield* service.tryAcquire(request)
            while ((yield* service.inspect(request)).length === 0) continue
            yield* TestClock.adjust(Duration.times(request.ttl, 2))
            const reply = yield* service.tryAcquire(request)
            hasStalled = reply._tag === "Acquired"
            return reply
          })
      })
      const findings = yield* findingsOf(new MemoryRecords().store(), (it) => ({ ...it, second: stalling(it.second) }))
      assert.deepStrictEqual([findings, hasStalled], [["Kept", "Kept"], true])
    }))
})
