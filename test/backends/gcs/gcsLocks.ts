/** Backends on a Cloud Storage double in this process, without a network. */
import { Duration, Effect } from "effect"
import { HttpClient } from "effect/http"
import { TestClock } from "effect/testing"
import * as Gcs from "../../../src/layers/Gcs.ts"
import { operationsWith } from "../../support/backends/operations.ts"
import type { GcsServer } from "../../support/servers/GcsServer.ts"

export const budget = Duration.seconds(6)

/** The default ttl, in milliseconds. */
export const ttl = 10_000

/** The budget is for the test clock. On the real clock, pass a budget of minutes. */
export const operations = operationsWith({ ttl, budget, willWait: true })

/** A `Storage` that the backend takes for Google's own service. Its address leads nowhere. */
export const google: Gcs.StorageClient = {
  apiEndpoint: "https://storage.invalid",
  authClient: { getRequestHeaders: () => Promise.resolve({}) }
}

/** A backend on Google's own service. If the options name `expiry` or `endpoint`, it is on an emulator instead. */
export const open = (server: GcsServer, options: Partial<Gcs.Options> = {}) =>
  Effect.map(
    Effect.provideService(
      Gcs.make({
        bucket: "locks",
        ..."expiry" in options || "endpoint" in options ? { endpoint: "http://127.0.0.1:1" } : { storage: google },
        ...options
      }),
      HttpClient.HttpClient,
      server.client
    ),
    operations
  )

/**
 * Advances virtual time in steps far shorter than a request's timeout, so that each request is answered before it can
 * time out.
 */
export const pass = (duration: Duration.Input): Effect.Effect<void> =>
  Effect.gen(function*() {
    const step = 250
    let remainingMillis = Duration.toMillis(duration)
    for (; remainingMillis > step; remainingMillis -= step) yield* TestClock.adjust(step)
    yield* TestClock.adjust(remainingMillis)
  })
