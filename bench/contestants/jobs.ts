/** Scheduled jobs with default options. Those in partitions follow `docs/tenants.md`. */
import { Effect, Layer, Redacted } from "effect"
import { Job, Partitions } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { fromUrl } from "effect-lock/promises/fromUrl"
import { distribute, schedule } from "effect-lock/promises/jobs"
import type { Scheduler, Service } from "../harness/jobs.ts"

const options = { atMostFor: "10 minutes", retries: 2 } as const

const jobOf = ({ cron, work }: Service, id: string) =>
  Layer.launch(Job.layer(Effect.sync(() => work(id)), `sync/${id}`, Job.cron(cron, "UTC"), options))

export const schedulers: Readonly<Record<string, Scheduler>> = {
  "effect-lock": async (service) =>
    Partitions.layer("tenants", service.ids, (id) => jobOf(service, id)).pipe(
      Layer.provide(FromUrl.layer(Redacted.make(service.url))),
      Layer.launch,
      Effect.runFork
    ),

  "effect-lock/promises": async ({ cron, ids, url, work }) => {
    const locks = fromUrl(url)
    return distribute(locks, "tenants", { partitions: ids }, async ({ partition: id }) => {
      await schedule(locks, `sync/${id}`, { ...options, cron, timeZone: "UTC" }, () => work(id))
    })
  },

  "effect-lock, without partitions": async (service) =>
    Effect.forEach(service.ids, (id) => jobOf(service, id), { concurrency: "unbounded" }).pipe(
      Effect.provide(FromUrl.layer(Redacted.make(service.url))),
      Effect.runFork
    )
}
