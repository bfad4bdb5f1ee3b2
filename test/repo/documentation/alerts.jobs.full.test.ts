/** Evaluates the alerting rules of docs/operations.md on the metrics of a process with two labeled jobs. */
import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { lacksAny } from "./commands/terminal.ts"
import { scrapesOfLabeledJobs } from "./labeledJobs.ts"
import { inputSeries, testRules } from "./promtool.ts"

describe.skipIf(lacksAny("promtool"))("the alerting rules, with the page's label for jobs", () => {
  it.effect.each(["JobFailed", "JobMissed"])(
    "%s fires for a second job while it fires for the first",
    (alert) =>
      Effect.flatMap(scrapesOfLabeledJobs, (scrapes) => {
        const firesFor = (minute: number, jobs: ReadonlyArray<string>) => ({
          expr: `count by (job_name) (ALERTS{alertname="${alert}",alertstate="firing"})`,
          eval_time: `${minute}m`,
          exp_samples: jobs.map((job) => ({ labels: `{job_name="${job}"}`, value: 1 }))
        })
        return testRules([{
          interval: "1m",
          input_series: inputSeries(scrapes),
          promql_expr_test: [firesFor(9, ["sync"]), firesFor(15, ["report", "sync"])]
        }])
      })
  )
})
