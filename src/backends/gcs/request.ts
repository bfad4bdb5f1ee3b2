/**
 * Sends one request to the JSON API, with credentials and a time limit. It is interruptible.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import type * as HttpClient from "effect/http/HttpClient"
import * as HttpClientRequest from "effect/http/HttpClientRequest"
import * as Option from "effect/Option"
import { monotonic } from "../../Lease.ts"
import { type BackendReason, TimedOut, Unauthorized } from "../../LockError.ts"
import * as Lapses from "../support/credentialLapses.ts"
import { withOutcome } from "../support/errorOutcome.ts"
import { type Exchange, exchange, unanswered } from "../support/http/httpExchange.ts"
import * as Credentials from "./credentials.ts"
import type { Access } from "./endpoint.ts"
import { isRefusal, type Method } from "./errors.ts"

/** Where and how requests are sent. */
export interface Service {
  readonly client: HttpClient.HttpClient
  readonly access: Access
  readonly bucket: string
  readonly userProject: string | undefined
}

/**
 * The time limits of one operation: `each` per request (a third of the budget), and `until` for all together.
 * `mayHaveChanged`: one of the requests may have changed a lock.
 */
export interface Budget {
  readonly each: number
  readonly until: number
  mayHaveChanged: boolean
}

/** Runs an operation within its budget. A failure's outcome says whether the operation can have changed anything. */
export const within = <A>(
  budget: Duration.Duration,
  operation: (budget: Budget) => Effect.Effect<A, BackendReason>
): Effect.Effect<A, BackendReason> =>
  Effect.flatMap(monotonic, (now) => {
    const millis = Duration.toMillis(budget)
    const started: Budget = { each: millis / 3, until: now + millis, mayHaveChanged: false }
    return Effect.mapError(
      operation(started),
      (reason) => withOutcome(reason, started.mayHaveChanged ? "unknown" : "none")
    )
  })

/**
 * A budget for optional requests that change no lock: half of the remaining time, so that the operation can still
 * finish.
 */
export const optionalBudget = ({ each, until }: Budget): Effect.Effect<Budget> =>
  Effect.map(monotonic, (now) => {
    const half = Math.max(until - now, 0) / 2
    return { each: Math.min(each, half / 2), until: now + half, mayHaveChanged: false }
  })

/** Sends a request that only reads. */
export const ask = (
  self: Service,
  budget: Budget,
  request: HttpClientRequest.HttpClientRequest
): Effect.Effect<Exchange, BackendReason> =>
  Effect.gen(function*() {
    const { credentials } = self.access
    // A process's first credentials may take seconds, so they get all the time that the request itself does not need.
    // Later, the last credentials serve as a fallback.
    const timeout = credentials.last === undefined ? budget.until - (yield* monotonic) - budget.each : budget.each / 3
    const authorization = yield* Credentials.current(credentials, timeout)
    const left = Math.ceil(Math.min(budget.each, budget.until - (yield* monotonic)))
    if (left <= 0) return yield* tooLate
    const send = (authorization: Credentials.Authorization) =>
      exchange(self.client, HttpClientRequest.setHeaders(request, authorization), Duration.millis(left))
    return yield* send(authorization).pipe(
      // The credentials may be rotating. That must not fail a holder or a waiter.
      Effect.flatMap((answer) =>
        answer.status === 401
          ? Effect.flatMap(Credentials.successorOf(credentials, authorization), send)
          : Effect.succeed(answer)
      ),
      Effect.flatMap((answer) => {
        credentials.hasWorked ||= Lapses.isAccepted(answer.status)
        return answer.status === 401 && credentials.hasWorked ? Effect.fail(refused) : Effect.succeed(answer)
      }),
      Effect.mapError((reason) => Lapses.judged(credentials, reason)),
      Effect.timeoutOrElse({
        duration: Duration.millis(left),
        orElse: () => Effect.fail(unanswered(request, Duration.millis(left)))
      })
    )
  })

/**
 * Sends a write with a fresh idempotency token. A proxy that repeats the request gets the first response, and a renewal
 * never gets the cached response to an earlier one.
 */
export const change = (
  self: Service,
  budget: Budget,
  method: Method,
  request: HttpClientRequest.HttpClientRequest
): Effect.Effect<Exchange, BackendReason> =>
  Effect.suspend(() => {
    const only = HttpClientRequest.setHeader(request, "x-goog-gcs-idempotency-token", globalThis.crypto.randomUUID())
    return Effect.onExit(ask(self, budget, only), (exit) =>
      Effect.sync(() => {
        const isUnapplied = Exit.isSuccess(exit)
          ? isRefusal(method, exit.value)
          : Option.getOrUndefined(Exit.findErrorOption(exit))?.outcome === "none"
        if (!isUnapplied) budget.mayHaveChanged = true
      }))
  })

/** The URL of a path of the API, with a query. */
export const url = (
  { access, userProject }: Service,
  path: string,
  query: Readonly<Record<string, string>>
): string => {
  const all = { ...query, prettyPrint: "false", ...(userProject === undefined ? {} : { userProject }) }
  const encoded = Object.entries(all).map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
  return `${access.endpoint}/${path}?${encoded.join("&")}`
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const refused = new Unauthorized({ detail: "the service refuses them (HTTP 401)", outcome: "none" })

const tooLate = new TimedOut({ detail: "no time was left to send the request", after: Duration.zero, outcome: "none" })
