/** The connection pools of the stores' clients: a burst of keys waits in the core, not in the pool. */
import { S3Client } from "@aws-sdk/client-s3"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { LockBackend } from "effect-lock"
import * as MongoDb from "effect-lock/layers/MongoDb"
import * as Nats from "effect-lock/layers/Nats"
import * as S3 from "effect-lock/layers/S3"
import { MongoClient } from "mongodb"
import { Agent } from "node:https"
import { poolOf } from "../../../../src/backends/records/clients/aws/client.ts"
import { backendAt, type Made, tried } from "../../../support/backends/storeLocks.ts"
import { assertInFlight, gateTo } from "../../../support/inFlight.ts"
import { closedPort } from "../../../support/servers/closedPort.ts"
import {
  awsOptions,
  azurite,
  chosenStores,
  dynalite,
  minio,
  mongodb,
  nats,
  natsAdmin,
  presentStores,
  type Store
} from "../../../support/servers/stores.ts"

const declaredBy = (made: Made) => Effect.map(made, ({ connections }) => connections)

describe("the number of concurrent operations", () => {
  it.live("on AWS, the limit is the maxSockets of an agent in the options, and 50 for a given client", () =>
    Effect.gen(function*() {
      const options = awsOptions(yield* closedPort)
      const withAgent = (httpsAgent: object, connections?: number) =>
        declaredBy(S3.make({ bucket: "abc", connections, options: { ...options, requestHandler: { httpsAgent } } }))
      const client = new S3Client(options)
      const declared = yield* Effect.all([
        withAgent({ maxSockets: 7 }),
        withAgent(new Agent({ maxSockets: 300 })),
        withAgent({ keepAlive: false }),
        withAgent(new Agent()),
        withAgent({ maxSockets: 7 }, 3),
        declaredBy(S3.make({ bucket: "abc", client })),
        declaredBy(S3.make({ bucket: "abc", client, connections: 300 }))
      ])
      assert.deepStrictEqual(declared, [7, 300, 50, 128, 3, 50, 300])
    }))

  it("on AWS, the layer keeps the user's handler, agents and other settings", () => {
    const [httpsAgent, finished] = [new Agent(), { handle: () => {} }]
    const handlerOf = (requestHandler: object): unknown => poolOf({ requestHandler }, 10).options.requestHandler
    assert.strictEqual(handlerOf(finished), finished)
    assert.deepStrictEqual(
      handlerOf(Object.freeze({ requestTimeout: 9, httpsAgent })),
      { requestTimeout: 9, httpsAgent, httpAgent: { maxSockets: 30 }, socketTimeout: 40_000 }
    )
    assert.include(handlerOf({ socketTimeout: 0 }), { socketTimeout: 0 })
  })

  it.live("on MongoDB, the limit is the size of the pool, and can't be set higher", () =>
    Effect.gen(function*() {
      const url = mongodb.url(yield* closedPort)
      const client = new MongoClient(url, { maxPoolSize: 9 })
      const declared = yield* Effect.all([
        declaredBy(backendAt(`${url}&maxPoolSize=7`)),
        declaredBy(MongoDb.make({ url, options: { maxPoolSize: 8 } })),
        declaredBy(MongoDb.make({ client })),
        declaredBy(MongoDb.make({ client, connections: 2 })),
        declaredBy(MongoDb.make({ url: `${url}&minPoolSize=20`, connections: 3 })),
        declaredBy(backendAt(`${url}&maxPoolSize=0`))
      ])
      assert.deepStrictEqual(declared, [7, 8, 9, 2, 3, 128])
      assert.include(
        yield* tried(MongoDb.make({ client, connections: 10 })),
        "connections is 10; allowed: at most the client's maxPoolSize, 9"
      )
    }))
})

interface Burst {
  readonly store: Store
  readonly limit: number
  readonly request?: RegExp
  readonly make?: (port: number, connections: number) => Made
}

// On AWS more than the SDK's 50 sockets, and on MongoDB more than the two connections that its driver opens at a time.
// The drivers' heartbeats are delayed: they would be counted, or close a connection whose requests are held back.
const bursts: ReadonlyArray<Burst> = [
  { store: minio, limit: 55 },
  { store: dynalite, limit: 55 },
  { store: azurite, limit: 5 },
  {
    store: mongodb,
    limit: 5,
    make: (port, connections) =>
      MongoDb.make({
        url: `${mongodb.url(port)}&heartbeatFrequencyMS=600000&connectTimeoutMS=600000`,
        // The driver sends its second heartbeat after this time, which is 500 ms by default.
        options: { minHeartbeatFrequencyMS: 600_000 },
        connections
      })
  },
  {
    store: nats,
    limit: 5,
    request: /^H?PUB /gm,
    make: (port, connections) =>
      Nats.make({ bucket: "locks", options: { ...natsAdmin(port), pingInterval: 600_000 }, connections })
  }
]

describe("a burst of keys", () => {
  for (const { limit, make, request, store } of bursts.filter(({ store }) => chosenStores.includes(store))) {
    const test = it.live.skipIf(!presentStores.includes(store))
    test(`on ${store.name}, operations beyond the limit wait in the core`, () =>
      Effect.gen(function*() {
        const gate = yield* gateTo((yield* store.start).port, request)
        const made = make?.(gate.port, limit) ?? backendAt(`${store.url(gate.port)}&connections=${limit}`)
        yield* Effect.provideServiceEffect(assertInFlight(gate, limit), LockBackend, made)
      }))
  }
})
