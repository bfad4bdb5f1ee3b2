/** What a run and an operator can know of a job, and what a run costs. */
import { assert, describe, it } from "@effect/vitest"
import { DateTime, Effect, Fiber, Metric, Option, References, Tracer } from "effect"
import { Job } from "effect-lock"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { backend } from "../support/stubBackend.ts"
import { instances, pass } from "./instances.ts"

const minute = 60_000
const minuteOf = (time: DateTime.Utc) => Math.round(DateTime.toEpochMillis(time) / minute)

describe("Job.tick", () => {
  it.effect("a run and its log lines know their tick, and why it starts", () =>
    Effect.gen(function*() {
      const { begin } = yield* instances
      const observed: Array<string> = []
      const work = Effect.gen(function*() {
        const { due, kind } = yield* Job.tick
        const annotations = yield* References.CurrentLogAnnotations
        const isLogged = annotations["effect_lock.tick"] === DateTime.formatIso(due) &&
          annotations["effect_lock.tick_kind"] === kind
        observed.push(`${kind} ${minuteOf(due)} ${isLogged}`)
        yield* Effect.sleep("2 minutes")
      })
      const options = { catchUp: "1 hour" } as const
      const a = yield* begin("a", work, options)
      yield* pass(65)
      yield* Fiber.interrupt(a.fiber)
      yield* TestClock.setTime(125 * minute)
      const b = yield* begin("b", work, options)
      yield* pass(1)
      yield* Fiber.interrupt(b.fiber)
      const c = yield* begin("c", work, options)
      yield* pass(5)
      yield* c.on(Job.rerun("k"))
      yield* pass(20)
      assert.deepStrictEqual(observed, ["scheduled 60 true", "catchUp 120 true", "restart 120 true", "rerun 120 true"])
    }))

  it.effect("an instance does not take a crashed run for its own start, if both clocks showed the same time", () =>
    Effect.gen(function*() {
      const { begin } = yield* instances
      const kinds: Array<string> = []
      const work = Effect.andThen(Effect.map(Job.tick, ({ kind }) => kinds.push(kind)), Effect.never)
      const a = yield* begin("a", work)
      const b = yield* begin("b", work)
      a.clock.set(40_000)
      yield* TestClock.setTime(60 * minute - 39_000)
      yield* a.awake.close
      yield* pass(1)
      const [observed, { lastTick }] = [[...kinds], yield* b.on(Job.status("k"))]
      yield* a.awake.open
      assert.deepStrictEqual([observed, Option.getOrThrow(lastTick).starts], [["scheduled", "restart"], 2])
    }))

  it.effect("the span of a run has its tick, and outside a run there is none", () =>
    Effect.gen(function*() {
      const { provide } = yield* backend()
      const spans: Array<Tracer.Span> = []
      const tracer = Tracer.make({ span: (options) => spans[spans.push(new Tracer.NativeSpan(options)) - 1]! })
      yield* TestClock.setTime(minute)
      yield* provide(Job.guard(Effect.void, "k", { atMostFor: "1 minute" })).pipe(
        Effect.withSpan("outer"),
        Effect.withTracer(tracer)
      )
      const { attributes } = spans.find(({ name }) => name === "Lock.hold")!
      assert.strictEqual(attributes.get("effect_lock.tick"), "1970-01-01T00:01:00.000Z")
      assert.strictEqual((yield* Effect.flip(Job.tick))._tag, "NoSuchElementError")
    }))
})

describe("Job.every", () => {
  it.effect("instances that start at different times share the ticks", () =>
    Effect.gen(function*() {
      const { begin, begun, lines } = yield* instances
      for (const name of ["a", "b", "c"]) {
        yield* begin(name, Effect.void, { schedule: Job.every("90 minutes", { offset: "5 minutes" }) })
        yield* pass(7)
      }
      yield* pass(170)
      assert.deepStrictEqual([begun().map((run) => run.split(" ")[2]), lines], [["5", "95", "185"], []])
    }))
})

describe("Job.status", () => {
  it.effect("the last success outlasts later runs, failures and the instance that had it", () =>
    Effect.gen(function*() {
      const { begin } = yield* instances
      const a = yield* begin("a", Effect.void)
      const status = Effect.map(a.on(Job.status("k")), ({ lastSuccess, lastTick, running }) => [
        Option.getOrUndefined(Option.map(lastTick, ({ due, state }) => `${state} ${minuteOf(due)}`)),
        Option.getOrUndefined(Option.map(lastSuccess, minuteOf)),
        Option.isSome(running)
      ])
      yield* pass(1)
      assert.deepStrictEqual(yield* status, [undefined, undefined, false])
      yield* pass(60)
      assert.deepStrictEqual(yield* status, ["succeeded 60", 60, false])
      yield* Fiber.interrupt(a.fiber)
      yield* begin("b", Effect.delay(Effect.fail("no"), "2 minutes"))
      yield* pass(60)
      assert.deepStrictEqual(yield* status, ["running 120", 60, true])
      yield* pass(64)
      assert.deepStrictEqual(yield* status, ["failed 180", 60, false])
    }))

  it.effect("it has the last success also while a run replaces the record", () =>
    Effect.gen(function*() {
      const { begin } = yield* instances
      const a = yield* begin("a", Effect.void, {}, (real) => ({
        break: (request) => Effect.tap(real.break!(request), Effect.sleep("500 millis"))
      }))
      yield* pass(119)
      yield* TestClock.adjust(minute + 100)
      const query = yield* Effect.forkChild(a.on(Job.status("k")), immediately)
      yield* pass(1)
      assert.isTrue(Option.isSome((yield* Fiber.join(query)).lastSuccess))
    }))
})

describe("what a run costs", () => {
  it.effect("a run on three instances takes at most 13 requests, and counts as one acquisition", () =>
    Effect.gen(function*() {
      const { begin, begun } = yield* instances
      let requests = 0
      const counted = <Q, A, E>(call: (request: Q) => Effect.Effect<A, E>) => (request: Q) =>
        Effect.andThen(Effect.sync(() => requests++), Effect.delay(call(request), 5))
      for (const name of ["a", "b", "c"]) {
        yield* begin(name, Effect.sleep("100 millis"), {}, (real) => ({
          tryAcquire: counted(real.tryAcquire),
          renew: counted(real.renew),
          release: counted(real.release),
          inspect: counted(real.inspect),
          break: counted(real.break!)
        }))
      }
      yield* TestClock.setTime(120 * minute - 1)
      requests = 0
      yield* pass(1)
      assert.isAtMost(requests, 13)
      assert.lengthOf(begun(), 2)
      const acquired = (yield* Metric.snapshot).find(({ id }) => id === "effect_lock.acquired")
      assert.include(acquired?.state, { count: 2 })
    }).pipe(Effect.provideService(Metric.MetricRegistry, new Map())))

  it.effect("an instance that has run a tick, or has found it done, sends nothing in the next ten minutes", () =>
    Effect.gen(function*() {
      const { begin } = yield* instances
      let reads = 0
      for (const name of ["a", "b"]) {
        yield* begin(name, Effect.void, { atLeastFor: "50 minutes" }, (real) => ({
          inspect: (request) => Effect.andThen(Effect.sync(() => reads++), real.inspect(request))
        }))
      }
      yield* TestClock.setTime(60 * minute + 1)
      reads = 0
      yield* pass(10)
      assert.strictEqual(reads, 0)
    }))

  it.effect("an instance counts as a standby, and not as a waiter, until the run has ended", () =>
    Effect.gen(function*() {
      const { begin } = yield* instances
      const waiting = Effect.map(
        Metric.snapshot,
        (snapshots) =>
          snapshots.flatMap((each) =>
            each.type === "Gauge" && /standby|waiter/.test(each.id) && each.state.value !== 0
              ? [`${each.id} ${each.state.value}`]
              : []
          )
      )
      for (const name of ["a", "b", "c"]) yield* begin(name, Effect.sleep("1 minute"))
      yield* TestClock.setTime(60.5 * minute)
      assert.deepStrictEqual(yield* waiting, ["effect_lock.standby.count 2"])
      yield* pass(1)
      assert.deepStrictEqual(yield* waiting, [])
    }).pipe(Effect.provideService(Metric.MetricRegistry, new Map())))
})
