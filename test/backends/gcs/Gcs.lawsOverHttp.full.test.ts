/**
 * The laws over real requests: to a server in this process, and to the emulator or bucket that the environment names
 * (`GCS_TEST_ENDPOINT`, `GCS_TEST_BUCKET`), in every way of using it.
 */
import { NodeHttpClient } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Layer, Schedule, type Scope } from "effect"
import { LockBackend, type LockBackendError } from "effect-lock"
import { FetchHttpClient, type HttpClient } from "effect/http"
import * as Gcs from "../../../src/layers/Gcs.ts"
import { all, LawEnvironment } from "../../../src/testing/BackendLaws.ts"
import { GcsServer } from "../../support/servers/GcsServer.ts"
import { testLaws } from "../../support/testLaws.ts"
import { operations } from "./gcsLocks.ts"

type Service = LockBackend["Service"]

const clients: ReadonlyArray<readonly [string, Layer.Layer<HttpClient.HttpClient>]> = [
  ["undici", NodeHttpClient.layerUndici],
  ["fetch", FetchHttpClient.layer]
]

const environment = (
  options: Gcs.Options,
  client: Layer.Layer<HttpClient.HttpClient>,
  counts: { readonly acquisitions: number; readonly contenders: number; readonly positions: number },
  adapt: (service: Service) => Effect.Effect<Service, never, Scope.Scope> = Effect.succeed
) =>
  Effect.gen(function*() {
    // One pool of connections, as a program has.
    const context = yield* Layer.build(client)
    const build = (namespace?: string) =>
      Effect.flatMap(Effect.provide(Gcs.make({ ...options, namespace }), context), adapt)
    return LawEnvironment.make({
      first: yield* build(),
      second: yield* build(),
      withNamespace: build,
      expirySlack: Duration.seconds(5),
      ...counts
    })
  })

// Most laws about expiry wait for a ttl several times, so they run in virtual time instead.
const quick =
  /^(exclusion|namespace|names|inspect)|^replay\/is|^refusal|^expiry\/after|^release\/(id|not|nev|unk|after)/
const more =
  /^fencing\/over-rel|^break\/now|^concurrency\/(counter|dup)|^interruption|^lease\/(scope|early|if|waiter-is|interrupted|backend)/

for (const [name, client] of clients) {
  const overSocket = Effect.gen(function*() {
    const endpoint = yield* new GcsServer().listen
    const counts = { acquisitions: 30, contenders: 12, positions: 25 }
    return yield* environment({ bucket: "locks", endpoint, expiry: "serverDate" }, client, counts)
  })
  await testLaws(`Gcs keeps the laws, over ${name}`, overSocket, {
    laws: all.filter(({ id }) => quick.test(id) || more.test(id)),
    concurrent: true
  })
}

const { GCS_TEST_BUCKET, GCS_TEST_ENDPOINT } = process.env

if (GCS_TEST_BUCKET !== undefined || GCS_TEST_ENDPOINT !== undefined) {
  const bucket = GCS_TEST_BUCKET ?? "effect-lock-tests"
  const where = GCS_TEST_ENDPOINT ?? `gs://${bucket}`
  // Some laws use fixed keys, which must be free.
  const withUniquePrefix = (): Gcs.Options => ({
    bucket,
    objectPrefix: `effect-lock-tests/${globalThis.crypto.randomUUID()}/`,
    endpoint: GCS_TEST_ENDPOINT
  })
  if (GCS_TEST_ENDPOINT !== undefined) {
    // It may be there already.
    await fetch(`${GCS_TEST_ENDPOINT}/storage/v1/b?project=effect-lock`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ name: bucket })
    })
  }
  // The core retries when it is throttled, but the laws of the port's operations don't.
  const untilNotThrottled = <A>(self: Effect.Effect<A, LockBackendError>) =>
    Effect.retry(self, {
      while: ({ reason }) => reason._tag === "Throttled",
      schedule: Schedule.spaced(1100),
      times: 30
    })
  const patient = (service: Service) =>
    LockBackend.make({
      ...service,
      tryAcquire: (request) => untilNotThrottled(service.tryAcquire(request)),
      renew: (request) => untilNotThrottled(service.renew(request)),
      release: (request) => untilNotThrottled(service.release(request)),
      break: (request) => untilNotThrottled(service.break!(request))
    })
  const few = { acquisitions: 5, contenders: 5, positions: 5 }
  // Only a process that observes a lease finds it expired, and these laws ask one that comes later.
  const withoutEnds = all.filter(({ id }) => id !== "expiry/after-ttl" && (quick.test(id) || more.test(id)))
  const variants = [
    ["by its clock", { expiry: "serverDate" }, NodeHttpClient.layerUndici, all],
    ["keeping objects, over fetch", { expiry: "serverDate", onRelease: "keep" }, FetchHttpClient.layer, all],
    ["by observation", { expiry: "observed" }, NodeHttpClient.layerUndici, withoutEnds]
  ] as const
  for (const [how, more, client, laws] of variants) {
    await testLaws(
      `Gcs keeps the laws, on ${where}, ${how}`,
      environment({ ...withUniquePrefix(), ...more }, client, few, patient),
      { laws, concurrent: true }
    )
  }

  describe(`a dead holder's lock on ${where}`, () => {
    it.live("one of many processes that try once each takes over", () =>
      Effect.gen(function*() {
        const options = withUniquePrefix()
        const tryOnce = (ownerId: string) =>
          Gcs.make({ ...options, expiry: "observed", maxSkew: 0 }).pipe(
            Effect.flatMap(patient),
            Effect.flatMap((service) => operations(service).tryAcquire(ownerId)),
            Effect.map(({ _tag }) => _tag),
            Effect.scoped
          )
        assert.strictEqual(yield* tryOnce("dead"), "Acquired")
        let attempts = 1
        for (; (yield* tryOnce(`look-${attempts}`)) === "Held"; attempts++) yield* Effect.sleep("2 seconds")
        assert.isAbove(attempts, 3)
      }).pipe(Effect.provide(NodeHttpClient.layerUndici)))
  })
}
