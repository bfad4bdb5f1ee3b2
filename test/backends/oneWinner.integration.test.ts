/**
 * Callers that do not wait try a free lock at the same moment, from unequal distances. Exactly one of them must win.
 *
 * This is no conformance test: it needs a relay in front of each server, and users' backends have never promised it.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Logger, Option } from "effect"
import { Lock } from "effect-lock"
import { backendAt, patient } from "../support/backends/storeLocks.ts"
import { backends, type Service } from "../support/everyBackend.ts"
import { networkServers, throughRelays } from "../support/servers/relayedServers.ts"
import { azurite, dynalite, minio, mongodb, nats } from "../support/servers/stores.ts"
import { sized } from "../support/size.ts"

const zones = [0, 1, 2]
const rounds = sized({ whole: 10, sample: 2 })

/** A caller in one zone. Each server is in the zone of its index, and the other zones are 30 to 50 ms away. */
const callerIn = Effect.fnUntraced(function*(zone: number, url: string) {
  const rerouted = yield* throughRelays(url)
  const backend = yield* backendAt(rerouted.url)
  // Connects, and loads scripts and statements, so that the distances alone decide who is first.
  yield* Lock.on(backend).guard(Effect.void, `connect-${zone}`, patient)
  rerouted.relays.forEach(({ set }, index) => set({ latency: index === zone ? 0 : 30 + 10 * zone }))
  return backend
}, Effect.provide(Logger.layer([])))

const expectOneWinner = Effect.fnUntraced(function*(callers: ReadonlyArray<Service>) {
  for (let round = 0; round < rounds; round++) {
    // The winner keeps the lock until every caller has its answer.
    const attempts = callers.map((backend) => Lock.on(backend).withLockIfAvailable(`key-${round}`, patient))
    const leases = yield* Effect.scoped(Effect.all(attempts, { concurrency: "unbounded" }))
    assert.lengthOf(leases.filter(Option.isSome), 1, `round ${round}`)
  }
})

describe("a free lock has exactly one winner", () => {
  const stores = sized({ whole: [dynalite, nats, minio, mongodb, azurite], sample: [dynalite, nats] })
  for (const { isInstalled, name, url } of networkServers(stores)) {
    it.live.skipIf(!isInstalled)(
      `on ${name}, among callers in three zones`,
      () =>
        Effect.flatMap(
          url,
          (url) => Effect.flatMap(Effect.forEach(zones, (zone) => callerIn(zone, url)), expectOneWinner)
        )
    )
  }

  for (const { name, start } of backends.filter(({ name }) => ["memory", "file", "sqlite"].includes(name))) {
    it.live(`on ${name}, which has no network`, () =>
      Effect.flatMap(start, (make) => Effect.flatMap(Effect.forEach(zones, () => make("app")), expectOneWinner)))
  }
})
