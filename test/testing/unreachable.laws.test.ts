/** A user's own conformance suite, on a store whose requests fail. */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Logger, Stream } from "effect"
import { Unreachable } from "effect-lock"
import type { Store } from "effect-lock/layers/Records"
import { BackendLaws, RecordLaws } from "effect-lock/testing"
import { virtualTime } from "effect-lock/testing/vitest"
import { TestClock } from "effect/testing"
import { MemoryRecords } from "../support/backends/memoryRecords.ts"

const refused = Effect.fail(new Unreachable({ detail: "the connection was refused" }))

const violationsOf = (laws: ReadonlyArray<BackendLaws.Law>, environment: BackendLaws.LawEnvironment["Service"]) =>
  Stream.runCollect(BackendLaws.verify(laws, { concurrency: laws.length })).pipe(
    Effect.map((findings) => findings.flatMap((finding) => finding._tag === "Broken" ? [finding.violation] : [])),
    Effect.provideService(BackendLaws.LawEnvironment, environment),
    Effect.provide(Logger.layer([]))
  )

const deadStore = (): Store => new MemoryRecords().store({ read: () => refused, write: () => refused })

it.effect("each failure on an unreachable store names its cause", () =>
  Effect.gen(function*() {
    yield* Effect.forkChild(Effect.forever(TestClock.adjust(100)))
    const store = deadStore()
    const pass = (duration: Duration.Duration) => Effect.sleep(Duration.max(duration, Duration.millis(100)))
    const environment = yield* RecordLaws.environment(store, { pass, contenders: 4, positions: 2 })
    const violations = yield* violationsOf(RecordLaws.all(store), environment)
    assert.isAbove(violations.length, 100)
    const unexplained = violations.filter(({ cause, found }) => !cause || !found.includes("the connection was refused"))
    assert.deepStrictEqual(unexplained.map(({ message }) => message), [])
  }))

it.effect("a law does not wait for the store between its runs, which would hang under TestClock", () =>
  Effect.gen(function*() {
    const store = deadStore()
    const laws = RecordLaws.storeLaws(store).slice(0, 1)
    const [violation] = yield* violationsOf(laws, yield* RecordLaws.environment(store, virtualTime))
    assert.include(violation?.found, "no result in 5 runs")
  }))

it.effect("store/one-writer-wins fails if two writes are applied and a third loses its connection", () =>
  Effect.gen(function*() {
    const memory = new MemoryRecords()
    const real = memory.store()
    let writes = 0
    const store = memory.store({
      write: (name, text, version, timeout) => {
        if (++writes === 8) return refused
        return real.write(writes === 2 ? "elsewhere" : name, text, version, timeout)
      }
    })
    const laws = RecordLaws.storeLaws(store).filter(({ id }) => id === "store/one-writer-wins")
    const [violation] = yield* violationsOf(laws, yield* RecordLaws.environment(real, virtualTime))
    assert.strictEqual(violation?.found, "2 were")
  }))
