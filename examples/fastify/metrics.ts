/** The page for Prometheus. effect-lock has its own registry, so its metrics are appended to those of prom-client. */
import { Effect } from "effect"
import { prometheusName } from "effect-lock"
import { PrometheusMetrics } from "effect/observability"
import { collectDefaultMetrics, register } from "prom-client"

collectDefaultMetrics()

export const contentType: string = register.contentType

export const metrics = async (): Promise<string> =>
  await register.metrics() + await Effect.runPromise(PrometheusMetrics.format({ metricNameMapper: prometheusName }))
