/** A new connection's INFO travels with its handshake. No attempt is sent before both have passed. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Logger } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { backendAt, patient, tried } from "../../../support/backends/storeLocks.ts"
import { countingRelay } from "../../../support/servers/countingRelay.ts"
import { redisServer, sendCommand } from "../../../support/servers/RedisServer.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { until } from "../../../support/until.ts"

const lockOnce = (url: string) =>
  Effect.scoped(
    Effect.flatMap(
      backendAt(url),
      (backend) => Effect.provideService(Lock.guard(Effect.void, "k", patient), LockBackend, backend)
    )
  )

const relayTo = (port: number) => countingRelay(`redis://127.0.0.1:${port}`)

const redlockUrl = (servers: ReadonlyArray<{ readonly port: number }>, query: string) =>
  `redlock://${servers.map(({ port }) => `127.0.0.1:${port}`).join()}?perNodeTimeout=20s&maxTtl=5m&${query}`

const three = <A, R>(make: Effect.Effect<A, never, R>) => Effect.all([make, make, make], { concurrency: 3 })

describe.skipIf(!isInstalled("redis-server"))("a new client's first lock", () => {
  it.live("takes 4 round trips on Redis, also with a password and a database", () =>
    Effect.gen(function*() {
      const { port } = yield* redisServer("--user", "app", "on", ">secret", "~*", "&*", "+@all")
      // The server has run the scripts before.
      yield* lockOnce(`redis://127.0.0.1:${port}`)
      for (const url of [`redis://127.0.0.1:${port}`, `redis://app:secret@127.0.0.1:${port}/3`]) {
        const relay = yield* countingRelay(url)
        yield* lockOnce(relay.url)
        assert.isAtMost(relay.traffic.roundTrips, 4, url)
        assert.include(relay.traffic.reply, "maxmemory_policy")
      }
    }))

  it.live("takes 4 round trips on Redlock, and its token exceeds the earlier ones", () =>
    Effect.gen(function*() {
      const servers = yield* three(redisServer())
      const tokenAt = (url: string) =>
        Effect.scoped(Effect.flatMap(backendAt(url), (backend) =>
          Effect.map(
            Effect.provideService(Effect.scoped(Lock.withLock("k", patient)), LockBackend, backend),
            ({ fencingToken }) => fencingToken._tag === "Some" ? fencingToken.value : 0n
          )))
      const earlier = yield* tokenAt(redlockUrl(servers, "restartGuard=false"))
      const firstLock = Effect.gen(function*() {
        const relays = yield* Effect.forEach(servers, ({ port }) => relayTo(port))
        const startedAt = performance.now()
        assert.isTrue((yield* tokenAt(redlockUrl(relays, "restartGuard=false"))) > earlier)
        // The caller waits only for a majority.
        const roundTrips = relays.map(({ traffic }) => traffic.roundTrips).toSorted((a, b) => a - b)[1]!
        return { roundTrips, millis: performance.now() - startedAt }
      })
      // A server refuses a token that is a second old, so a stall rightly costs another round.
      const { roundTrips } = yield* until(
        "no stall adds a round",
        Effect.scoped(firstLock),
        ({ millis, roundTrips }) => millis < 1000 || roundTrips <= 4
      )
      assert.isAtMost(roundTrips, 4)
    }).pipe(Effect.provide(Logger.layer([]))))

  // Each of these servers would grant an attempt that was sent with the handshake.
  it.live("is not attempted in database 0 if SELECT fails", () =>
    Effect.gen(function*() {
      const relay = yield* relayTo((yield* redisServer("--databases", "2")).port)
      assert.match(yield* tried(backendAt(`${relay.url}/3`)), /Misconfigured/)
      assert.include(relay.traffic.request, "INFO")
      assert.notMatch(relay.traffic.request, /eval/i)
    }))

  it.live("is not attempted on a server that evicts, until that is corrected", () =>
    Effect.gen(function*() {
      const { port } = yield* redisServer("--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru")
      const relay = yield* relayTo(port)
      const backend = yield* backendAt(relay.url)
      assert.match(yield* tried(Effect.succeed(backend)), /may evict locks/)
      assert.notMatch(relay.traffic.request, /eval/i)
      yield* sendCommand(port, "CONFIG SET maxmemory-policy noeviction")
      yield* Effect.provideService(Lock.guard(Effect.void, "k", patient), LockBackend, backend)
    }))

  it.live("is not attempted on Redlock nodes that have just started", () =>
    Effect.gen(function*() {
      const relays = yield* three(Effect.flatMap(redisServer(), ({ port }) => relayTo(port)))
      assert.match(yield* tried(backendAt(redlockUrl(relays, "restartGuard=true"))), /was restarted/)
      for (const { traffic } of relays) assert.notMatch(traffic.request, /eval/i)
    }))
})
