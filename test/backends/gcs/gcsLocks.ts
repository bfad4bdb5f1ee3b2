/**
 * Backends on a Cloud Storage double in this process, without a network, with shorthands for their operations.
 */
import { Duration, Effect, Option } from "effect"
import { HttpClient } from "effect/http"
import { TestClock } from "effect/testing"
import * as Gcs from "../../../src/layers/Gcs.ts"
import type { Acquired, Held, LockBackend } from "../../../src/LockBackend.ts"
import type { GcsServer } from "../../support/servers/GcsServer.ts"

export const budget = Duration.seconds(6)

/** The default ttl, in milliseconds. */
export const ttl = 10_000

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
    (service) => ({ service, ...verbs(service) })
  )

/** `callBudget` is the budget of each operation. On the real clock, pass minutes. */
export const verbs = (service: LockBackend["Service"], callBudget = budget) => ({
  tryAcquire: (ownerId: string, options: {
    readonly key?: string
    readonly ttl?: number
    readonly metadata?: Readonly<Record<string, string>>
  } = {}) =>
    service.tryAcquire({
      key: options.key ?? "k",
      ownerId,
      ttl: Duration.millis(options.ttl ?? ttl),
      metadata: options.metadata ?? {},
      willWait: true,
      budget: callBudget
    }),
  renew: (ownerId: string, handle: string, renewTtl = ttl) =>
    service.renew({ key: "k", ownerId, handle, ttl: Duration.millis(renewTtl), budget: callBudget }),
  release: (ownerId: string, handle?: string, closedFor?: Duration.Duration) =>
    service.release({
      key: "k",
      ownerId,
      handle: Option.fromUndefinedOr(handle),
      unanswered: handle === undefined,
      closedFor,
      budget: callBudget
    }),
  inspect: (key = "k") => service.inspect({ key, budget: callBudget }),
  breakLock: (ownerId: string, now: boolean) => service.break!({ key: "k", ownerId, now, budget: callBudget })
})

export const grantOf = (reply: Acquired | Held): Acquired => {
  if (reply._tag === "Held") throw new Error(`held by ${reply.holders[0]?.ownerId}`)
  return reply
}

export const tokenOf = (reply: Acquired | Held): bigint => Option.getOrThrow(grantOf(reply).fencingToken)

export const holderOf = (reply: Acquired | Held): string | undefined => {
  if (reply._tag === "Acquired") throw new Error("it was acquired")
  return reply.holders[0]?.ownerId
}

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
