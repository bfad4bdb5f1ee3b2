import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { scrapesOfLabeledJobs } from "./labeledJobs.ts"

it.effect("with the page's label, each job counts its own failed runs and missed ticks", () =>
  Effect.gen(function*() {
    const scrapes = yield* scrapesOfLabeledJobs
    const jobsIn = (minute: number, metric: RegExp) =>
      [...scrapes[minute]!].filter(([series, count]) => metric.test(series) && Number(count) > 0)
        .map(([series]) => /job_name="(.*?)"/.exec(series)?.[1]).sort()
    for (const metric of [/^effect_lock_job_run_duration_seconds_count.*error_type/, /^effect_lock_job_missed_total/]) {
      assert.deepStrictEqual([jobsIn(9, metric), jobsIn(15, metric)], [["sync"], ["report", "sync"]])
    }
  }))
