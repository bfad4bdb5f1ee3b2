/** The conformance tests as `verify` runs them, on a Cloud Storage double with Google's rate limit, in virtual time. */
import { assert, it } from "@effect/vitest"
import { Clock, Duration, Effect, Logger, Random, Stream } from "effect"
import * as Gcs from "effect-lock/layers/Gcs"
import { BackendLaws } from "effect-lock/testing"
import { HttpClient } from "effect/http"
import { TestClock } from "effect/testing"
import { lawEnvironmentOf } from "../../src/cli/lawEnvironment.ts"
import { GcsServer, problem } from "../support/servers/GcsServer.ts"

const unavailable = { _tag: "Answer" as const, reply: problem(503, "backendError"), applied: false }

const brokenOn = Effect.fnUntraced(function*(server: GcsServer, laws = BackendLaws.all) {
  server.settings.limited = true
  yield* Effect.forkChild(Effect.forever(TestClock.adjust(50)))
  const environment = yield* lawEnvironmentOf((namespace) =>
    Gcs.make({ bucket: "locks", namespace, expiry: "serverDate", endpoint: "http://127.0.0.1:1" }).pipe(
      Effect.provideService(HttpClient.HttpClient, server.client)
    )
  )
  // Polling every five virtual milliseconds would take most of the test's time.
  const pass = (duration: Duration.Duration) => Effect.sleep(Duration.max(duration, Duration.millis(50)))
  const findings = yield* BackendLaws.verify(laws, { concurrency: 8 }).pipe(
    Stream.runCollect,
    Effect.provideService(BackendLaws.LawEnvironment, { ...environment, pass })
  )
  return findings.flatMap((finding) => finding._tag === "Broken" ? [finding.violation.message] : [])
}, Effect.provide(Logger.layer([])))

it.effect("verify passes a bucket that responds to one request in twenty with 503", () =>
  Effect.gen(function*() {
    const server = new GcsServer()
    const random = yield* Random.Random
    server.fault = () =>
      random.nextDoubleUnsafe() < 0.05 ? { ...unavailable, applied: random.nextDoubleUnsafe() < 0.05 } : undefined
    assert.deepStrictEqual(yield* brokenOn(server), [])
  }).pipe(Random.withSeed(1)))

it.effect("verify fails a bucket that loses its objects", () =>
  Effect.gen(function*() {
    const server = new GcsServer()
    server.fault = () => {
      for (const id of server.data.objects.keys()) if (/\/l-law-[\w-]+$/.test(id)) server.data.objects.delete(id)
      return undefined
    }
    const broken = yield* brokenOn(server, BackendLaws.all.filter(({ id }) => id.startsWith("exclusion/")))
    assert.match(broken.join("\n"), /expected Held.*found Acquired/)
  }))

it.effect("verify reports a bucket that is down before it starts a test", () =>
  Effect.gen(function*() {
    const server = new GcsServer()
    server.fault = () => unavailable
    assert.include((yield* Effect.flip(brokenOn(server))).message, "HTTP 503")
    assert.isAtMost(yield* Clock.currentTimeMillis, 5000)
  }))
