/** Two jobs in one process, each with the label that docs/operations.md gives it. */
import { Clock, Effect, Layer, Logger, Metric } from "effect"
import { Job, type LockBackend, prometheusName } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { PrometheusMetrics } from "effect/observability"
import { TestClock } from "effect/testing"
import { importSample } from "../../support/pages/importSample.ts"
import { blockWith } from "./commands/terminal.ts"

type JobLayer = Layer.Layer<never, unknown, LockBackend>

const loadSample = importSample<{ label(job: JobLayer, name: string): JobLayer }>(`
import { Layer, Metric } from "effect"
export const label = (nightly, name) =>
  ${blockWith("docs/operations.md", "job_name: ").replace(`"nightly-report"`, "name")}`)

/** From the given minute on, each run outlasts the next tick, and then fails. */
const troubled = (key: string, startsAtMinute: number): JobLayer =>
  Effect.gen(function*() {
    if ((yield* Clock.currentTimeMillis) < startsAtMinute * 60_000) return
    yield* Effect.sleep("90 seconds")
    return yield* Effect.fail("no")
  }).pipe(Job.layer(key, Job.every("1 minute"), { atMostFor: "5 minutes" }))

/** A scrape for each minute from 0 to 15. The job `sync` is in trouble from the start, and `report` from minute 10. */
export const scrapesOfLabeledJobs = Effect.gen(function*() {
  const { label } = yield* loadSample
  const jobs = Layer.merge(label(troubled("sync", 0), "sync"), label(troubled("report", 10), "report"))
  yield* Layer.build(Layer.provide(jobs, Memory.layer()))
  const scrapes: Array<ReadonlyMap<string, string>> = []
  for (let minute = 0; minute <= 15; minute++) {
    const text = yield* PrometheusMetrics.format({ metricNameMapper: prometheusName })
    scrapes.push(new Map(Array.from(text.matchAll(/^(effect_lock_job_.*) (\S+)$/gm), ([, name, n]) => [name!, n!])))
    yield* TestClock.adjust("1 minute")
  }
  return scrapes
}).pipe(
  Effect.scoped,
  Effect.provideServiceEffect(Metric.MetricRegistry, Effect.sync(() => new Map())),
  Effect.provide(Logger.layer([]))
)
