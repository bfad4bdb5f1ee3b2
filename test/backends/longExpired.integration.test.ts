/**
 * A lease that ended more than an hour ago is free at the first try, and no single wrong clock makes a live one look so.
 * Each caller is a new process that tries once. `file/File.test.ts` has the histories of files.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Option, Redacted, type Scope, Stream } from "effect"
import type { LockBackend } from "effect-lock"
import { FetchHttpClient, HttpClient } from "effect/http"
import { randomId } from "../../src/backends/support/randomId.ts"
import * as Gcs from "../../src/layers/Gcs.ts"
import * as Kubernetes from "../../src/layers/Kubernetes.ts"
import { operationsWith } from "../support/backends/operations.ts"
import { GcsServer, problem } from "../support/servers/GcsServer.ts"
import { hasKubeApiserver, kubeApiserver } from "../support/servers/KubeApiserver.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { withClockAhead } from "../support/wrongClocks.ts"

const [minute, hour, day] = [60_000, 3_600_000, 86_400_000]
const operations = operationsWith({ ttl: 10 * minute, budget: "2 minutes" })

/** By how many milliseconds the store's clock and the process's own are ahead of the real time. */
interface Clocks {
  readonly store: number
  readonly own: number
}

type Service = LockBackend["Service"]

/** Starts a process, for which the store's clock is that far ahead. */
type Start = (store: number, expiry?: "serverDate") => Effect.Effect<Service, unknown, Scope.Scope>

const by = (millis: number): Clocks => ({ store: millis, own: millis })

const apiServer = oncePerFile(kubeApiserver)

// The layer knows the server's clock only from `Date`.
const kubernetes: Effect.Effect<Start> = Effect.map(apiServer, ({ token, url }) => (ahead, expiry) => {
  const shifted: typeof fetch = async (...request) => {
    const answer = await fetch(...request)
    const headers = new Headers(answer.headers)
    headers.set("date", new Date(Date.parse(headers.get("date")!) + ahead).toUTCString())
    return new Response(answer.body, { status: answer.status, headers })
  }
  return Effect.flatMap(HttpClient.HttpClient, (client) =>
    Effect.provideService(
      Kubernetes.make({ endpoint: url, kubernetesNamespace: "default", token: Redacted.make(token), expiry }),
      HttpClient.HttpClient,
      HttpClient.transformResponse(client, Effect.provideService(FetchHttpClient.Fetch, shifted))
    )).pipe(Effect.provide(FetchHttpClient.layer))
})

const bucketOn = (server: GcsServer): Start => (ahead, expiry) =>
  Effect.suspend(() => {
    server.settings.now = () => Date.now() + ahead
    const backend = Gcs.make({ bucket: "locks", endpoint: "http://127.0.0.1:1", expiry })
    return Effect.provideService(backend, HttpClient.HttpClient, server.client)
  })

/** A new key, whose holder has taken it and does nothing more. */
const held = (start: Start, { own, store }: Clocks, ttl = 10 * minute, expiry?: "serverDate") =>
  Effect.gen(function*() {
    const key = randomId()
    const locks = operations(yield* start(store, expiry), { key })
    return { key, locks, grant: yield* locks.acquire("holder", { ttl }) }
  }).pipe(withClockAhead(own))

/** What a new process is shown, and whether it gets the lock. */
const tryOnce = (start: Start, { own, store }: Clocks, key: string) =>
  Effect.gen(function*() {
    const locks = operations(yield* start(store), { key })
    const shown = (yield* locks.inspect()).length
    const listed = (yield* Stream.runCollect(locks.backend.list!(key))).length
    const reply = yield* locks.tryAcquire(randomId(), { ttl: minute })
    return { outcome: reply._tag, shown, listed, reply }
  }).pipe(withClockAhead(own))

const stillHeld: ReadonlyArray<readonly [history: string, holder: Clocks, caller: Clocks, ttl?: number]> = [
  ["the lease ended less than an hour ago", by(-hour), by(0)],
  ["the ttl is two days, and one has passed", by(-day), by(0), 2 * day],
  ["the store's clock jumps forward", by(0), { store: day, own: 0 }],
  ["the store's clock was behind at the renewal", { store: -day, own: 0 }, by(0)],
  ["the store's clock is behind all the time", { store: -day, own: 0 }, { store: -day, own: 0 }],
  ["the caller's clock is ahead", by(0), { store: 0, own: day }],
  ["the holder's clock is behind", { store: 0, own: -day }, by(0)],
  ["holder and caller share a clock that jumps forward", { store: 0, own: -day }, { store: 0, own: day }],
  ["caller and store share a clock that is ahead", { store: day, own: 0 }, by(day)],
  ["holder and store share a clock that is behind", by(-day), { store: -day, own: 0 }],
  ["the holder's clock is behind, and the store's jumps forward", { store: 0, own: -day }, { store: day, own: 0 }]
]

const backends = [
  ["a real Kubernetes API server", hasKubeApiserver, kubernetes],
  ["Cloud Storage behind another endpoint", true, Effect.sync(() => bucketOn(new GcsServer()))]
] as const

for (const [name, isThere, opened] of backends) {
  describe.skipIf(!isThere)(`a process that tries once, on ${name}`, () => {
    for (const ago of [hour + 11 * minute, day]) {
      it.live(`it is shown no holder and gets the lock ${ago / minute} minutes after a crash, with a larger token`, () =>
        Effect.gen(function*() {
          const start = yield* opened
          const { grant, key } = yield* held(start, by(-ago))
          const { listed, reply, shown } = yield* tryOnce(start, by(0), key)
          assert(reply._tag === "Acquired")
          assert.deepStrictEqual([shown, listed], [0, 0])
          assert.isTrue(Option.getOrThrow(reply.fencingToken) > Option.getOrThrow(grant.fencingToken))
        }))
    }

    for (const [history, holder, caller, ttl] of stillHeld) {
      it.live(`it is refused if ${history}`, () =>
        Effect.gen(function*() {
          const start = yield* opened
          const { key } = yield* held(start, holder, ttl)
          assert.strictEqual((yield* tryOnce(start, caller, key)).outcome, "Held")
        }))
    }

    it.live("it is refused by a lock that was taken two days ago and has been renewed", () =>
      Effect.gen(function*() {
        const start = yield* opened
        const { grant: { handle }, key } = yield* held(start, by(-2 * day))
        // The store's clock is still behind, so only the holder's time speaks for it.
        const locks = operations(yield* start(-2 * day), { key })
        assert.strictEqual(yield* locks.renewalOutcome("holder", handle), "Renewed")
        assert.strictEqual((yield* tryOnce(start, by(0), key)).outcome, "Held")
      }))

    it.live("it is refused during a cooldown of two days, such as a job's record, and gets the lock after it", () =>
      Effect.gen(function*() {
        const start = yield* opened
        const { grant, key, locks } = yield* held(start, by(0), minute, "serverDate")
        yield* locks.release("holder", grant.handle, { closedFor: 2 * day })
        const during = yield* tryOnce(start, by(2 * day - hour), key)
        assert.deepStrictEqual([during.outcome, during.shown], ["Held", 1])
        assert.strictEqual((yield* tryOnce(start, by(2 * day + 2 * hour), key)).outcome, "Acquired")
      }))

    it.live("it gets the lock if one machine has all three clocks and they jump, and the holder can't renew", () =>
      Effect.gen(function*() {
        const start = yield* opened
        const { grant: { handle }, key, locks } = yield* held(start, by(0))
        assert.strictEqual((yield* tryOnce(start, by(day), key)).outcome, "Acquired")
        const renewed = yield* locks.renew("holder", handle)
        assert.deepStrictEqual(renewed, { _tag: "Lost", reason: "Taken" })
      }))
  })
}

describe("Cloud Storage behind a proxy", () => {
  it.live("a caller is refused if the proxy runs on its machine, whose clock is ahead", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const { key } = yield* held(bucketOn(server), by(0))
      server.settings.ahead = () => day
      assert.strictEqual((yield* tryOnce(bucketOn(server), { store: 0, own: day }, key)).outcome, "Held")
    }))

  it.live("a caller that may not read the storage's time is refused, and gets no error", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const { key } = yield* held(bucketOn(server), by(-day))
      server.fault = ({ request }) =>
        request.path.includes(`s-${key}`)
          ? { _tag: "Answer", reply: problem(403, "forbidden"), applied: false }
          : undefined
      assert.strictEqual((yield* tryOnce(bucketOn(server), by(0), key)).outcome, "Held")
    }))

  it.live("an operator finds nothing to break a day after a crash", () =>
    Effect.gen(function*() {
      const start = bucketOn(new GcsServer())
      const { key } = yield* held(start, by(-day))
      assert.strictEqual(yield* operations(yield* start(0), { key }).breakLock("holder", false), "NotHeld")
    }))
})
