/** Evaluates the alerting rules of docs/operations.md on the metrics that a process exports during a long outage. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer, Logger, Metric, Schedule } from "effect"
import { Job, Leader, Lock, type LockBackend, prometheusName } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { FaultyBackend } from "effect-lock/testing"
import { PrometheusMetrics } from "effect/observability"
import { TestClock } from "effect/testing"
import { lacksAny } from "./commands/terminal.ts"
import { inputSeries, testRules } from "./promtool.ts"

type Program = Layer.Layer<never, unknown, LockBackend>

interface Scene {
  readonly program: Program
  /** Starts first, in another process that the fault does not affect and that is not scraped. */
  readonly other?: Program
  readonly fault: FaultyBackend.Fault
  /** How many requests fail. Default: all, during the outage. */
  readonly times?: number
}

/** In minutes: when the outage begins and ends, and when the test does. */
const [outageBegins, outageEnds, testEnds] = [2, 17, 22]
const scrapesPerMinute = 4

const withOwnMetrics = Effect.provideServiceEffect(Metric.MetricRegistry, Effect.sync(() => new Map()))

const scrape = Effect.map(
  PrometheusMetrics.format({ metricNameMapper: prometheusName }),
  (text) => new Map(Array.from(text.matchAll(/^(effect_lock_.*) (\S+)$/gm), ([, series, value]) => [series!, value!]))
)

/** Plays the scene on the test clock, and returns a scrape for every 15 seconds. */
const scrapesOf = Effect.fnUntraced(
  function*({ fault, other = Layer.empty, program, times }: Scene) {
    const store = Memory.makeStoreUnsafe()
    yield* withOwnMetrics(Layer.build(Layer.provide(other, Memory.layer({ store }))))
    yield* TestClock.adjust("1 second")
    const context = yield* Layer.build(Layer.provideMerge(program, FaultyBackend.layer(Memory.layer({ store }))))
    const network = yield* Effect.provide(FaultyBackend.FaultyBackend, context)
    const scrapes = []
    for (let index = 0; index <= testEnds * scrapesPerMinute; index++) {
      scrapes.push(yield* scrape)
      if (index === outageBegins * scrapesPerMinute) yield* network.inject(fault, { times })
      if (index === outageEnds * scrapesPerMinute) yield* network.heal
      yield* TestClock.adjust("15 seconds")
    }
    return scrapes
  },
  Effect.scoped,
  withOwnMetrics,
  Effect.provide(Logger.layer([]))
)

/** Checks in each minute whether `alert` fires, with scrapes every 15 and every 60 seconds. `undefined` allows both. */
const expectAlert = (
  scrapes: ReadonlyArray<ReadonlyMap<string, string>>,
  alert: string,
  firesAt: (minute: number) => boolean | undefined
) =>
  testRules([15, 60].map((seconds) => {
    const kept = scrapes.filter((_, index) => index * 15 % seconds === 0)
    return {
      interval: `${seconds}s`,
      input_series: inputSeries(kept),
      promql_expr_test: Array.from({ length: testEnds + 1 }, (_, minute) => minute)
        .filter((minute) => firesAt(minute) !== undefined)
        .map((minute) => ({
          expr: `count(ALERTS{alertname=~"${alert}",alertstate="firing"})`,
          eval_time: `${minute}m`,
          exp_samples: firesAt(minute) ? [{ labels: "{}", value: 1 }] : []
        }))
    }
  }))

/** Firing from 4 minutes into the outage to its end. Silent in its first 3 minutes, and from 3 minutes after it. */
const throughOutage = (minute: number): boolean | undefined => {
  if (minute <= outageBegins + 3 || minute >= outageEnds + 3) return false
  return minute >= outageBegins + 4 && minute <= outageEnds ? true : undefined
}

const leader = () => Leader.layer("outbox", () => Effect.never)
const job = () => Job.layer(Effect.sleep("1 second"), "report", Job.every("30 seconds"), { atMostFor: "20 seconds" })
const requests = () =>
  Lock.guard(Effect.void, "account", { wait: 0 }).pipe(
    Effect.ignore,
    Effect.repeat(Schedule.spaced("10 seconds")),
    Effect.forkScoped,
    Layer.effectDiscard
  )

describe.skipIf(lacksAny("promtool"))("the alerting rules, on the metrics of a process", () => {
  describe.each(Object.entries({
    "a leader": { program: leader() },
    "a leader's standby": { program: leader(), other: leader() },
    "a job": { program: job() },
    "callers that don't wait": { program: requests() }
  }))("with %s", (_, scene) => {
    for (const fault of ["Outage", "Hang"] as const) {
      it.effect(`LockServerFails fires throughout an ${fault === "Hang" ? "outage without replies" : "outage"}`, () =>
        Effect.flatMap(
          scrapesOf({ ...scene, fault: { _tag: fault } }),
          (scrapes) => expectAlert(scrapes, "LockServerFails", throughOutage)
        ))
    }

    it.effect("no alert fires for one failed request", () =>
      Effect.gen(function*() {
        const scrapes = yield* scrapesOf({ ...scene, fault: { _tag: "Outage" }, times: 1 })
        const errors = [...scrapes.at(-1)!].filter(([series]) => series.startsWith("effect_lock_backend_errors_total"))
        assert.strictEqual(errors.reduce((sum, [, value]) => sum + Number(value), 0), 1)
        yield* expectAlert(scrapes, ".+", () => false)
      }))
  })

  it.effect("LockLost fires for ten minutes after a leader has lost its lease", () =>
    Effect.flatMap(
      scrapesOf({ program: leader(), fault: { _tag: "Outage" } }),
      // A range includes its oldest sample in Prometheus 2 but not in 3, so the last minute is not checked.
      (scrapes) => expectAlert(scrapes, "LockLost", (minute) => minute === 13 ? undefined : minute > 2 && minute < 13)
    ))
})
