/** Users who compile without `exactOptionalPropertyTypes` can pass `undefined` for any option of a driver. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Redis } from "ioredis"
import { poolOf } from "../../src/backends/records/clients/aws/client.ts"
import * as MongoDb from "../../src/backends/records/stores/mongodb/client.ts"
import { type Connect, connector } from "../../src/backends/records/stores/nats/connection.ts"
import { optionsOf, sentinelOptions } from "../../src/backends/redis/connection/options.ts"
import { Misconfigured } from "../../src/LockError.ts"

const unset = (...names: ReadonlyArray<string>): object => Object.fromEntries(names.map((name) => [name, undefined]))

describe("a driver option that is undefined keeps the layer's default", () => {
  it.effect("Redis", () =>
    Effect.gen(function*() {
      const options = yield* optionsOf({ options: unset("connectTimeout", "sentinelCommandTimeout") })
      assert.include(options, { connectTimeout: 5000, sentinelCommandTimeout: 5000 })
    }))

  it("Sentinel", () => {
    const driver = new Redis({ lazyConnect: true, sentinelTLS: unset("servername") })
    const options = sentinelOptions(driver, { host: "sentinel.invalid", ...unset("port") })
    assert.deepInclude(options, { port: 26_379, tls: { servername: "sentinel.invalid" } })
  })

  it.effect("MongoDB", () =>
    Effect.gen(function*() {
      const client = yield* MongoDb.connect({ url: "mongodb://mongo.invalid", options: unset("connectTimeoutMS") })
      assert.strictEqual(client.options.connectTimeoutMS, 5000)
    }))

  it.effect("NATS", () =>
    Effect.gen(function*() {
      let dialled: object = {}
      const refuse: Connect = (options) => {
        dialled = options
        return Promise.reject(new Error("refused"))
      }
      const options = { servers: "nats.invalid:1", ...unset("timeout", "pingInterval") }
      yield* Effect.flip(yield* connector(refuse, options, () => new Misconfigured({ detail: "refused" })))
      assert.include(dialled, { timeout: 5000, pingInterval: 2000 })
    }))

  it("AWS", () => assert.deepStrictEqual(poolOf(unset("ignoreCache"), 1), poolOf({}, 1)))
})
