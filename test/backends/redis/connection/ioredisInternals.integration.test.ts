/** The layer on an ioredis that lacks one of the undocumented fields that the layer reads. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import * as Redis from "effect-lock/layers/Redis"
import { Cluster, Redis as Driver } from "ioredis"
import { readdirSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { script } from "../../../../src/backends/redis/connection/client.ts"
import { make } from "../../../../src/backends/redis/connection/driver.ts"
import { connect } from "../../../../src/backends/redis/connection/ioredis.ts"
import { failureOf } from "../../../support/backends/operations.ts"
import { isInstalled, operations, start } from "../../../support/backends/redisLocks.ts"
import { until } from "../../../support/until.ts"

const timeout = Duration.seconds(20)
const set = script("return redis.call('SET', KEYS[1], 1)")

/** Hides `fields` of the driver and its duplicates from the layer. The driver itself still has them. */
const without = <Client extends object>(fields: ReadonlyArray<string>, driver: Client): Client =>
  new Proxy(driver, {
    get: (target, name) => {
      const value: unknown = fields.includes(String(name)) ? undefined : Reflect.get(target, name)
      if (typeof value !== "function") return value
      return name === "duplicate"
        ? (options: object) => without(fields, value.call(target, options))
        : value.bind(target)
    },
    set: (_, name) => assert.fail(`${String(name)} was written`)
  })

describe.skipIf(!isInstalled("redis-server")).concurrent("an ioredis without its undocumented fields", () => {
  it.live("the layer's own client works without any of the fields, also after a reconnect", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      const fields = ["stream", "condition", "commandQueue", "connector", "isCluster"]
      const client = yield* connect(
        { url: `${server.url}/3` },
        "own",
        (options) => Effect.map(make(options), (driver) => without(fields, driver))
      )
      let reconnects = 0
      yield* client.subscribe("c", () => {}, () => reconnects++)
      client.resubscribe(false)
      yield* until("the layer subscribes again", () => reconnects === 1)
      for (const round of [1, 2]) {
        yield* until("it is connected", Effect.isSuccess(client.command("PING", [], timeout)))
        const keys = Array.from({ length: 40 }, (_, nth) => `${round}-${nth}`)
        yield* Effect.forEach(keys, (key) => client.run(set, [key], [], timeout), { concurrency: "unbounded" })
        assert.strictEqual(client.connections(), round)
        yield* visitor.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
      }
      assert.match(String(yield* visitor.call("INFO", "keyspace")), /^# Keyspace\s+db3:keys=80,\S+\s*$/)
    }))

  for (const field of ["stream", "condition"]) {
    it.live(`the layer refuses a user's client without ${field}, and takes no lock`, () =>
      Effect.gen(function*() {
        const { visitor } = yield* start()
        yield* visitor.call("PING")
        const locks = operations(yield* Redis.make({ client: without([field], visitor.driver) }))
        const { outcome, reason } = yield* failureOf(locks.tryAcquire("a"))
        assert.deepStrictEqual([reason._tag, outcome], ["Misconfigured", "none"])
        assert.match(reason.detail, /does not tell its database and its socket.*Pass \{ url \}/)
        assert.deepStrictEqual(yield* visitor.keys, [])
      }))
  }

  it.live("without commandQueue, a timeout does not name the user's blocking command", () =>
    Effect.gen(function*() {
      const { visitor } = yield* start()
      const locks = operations(yield* Redis.make({ client: without(["commandQueue"], visitor.driver) }))
      yield* locks.acquire("a")
      visitor.driver.blpop("list", 0).catch(() => {})
      const { reason } = yield* failureOf(locks.tryAcquire("b", { budget: Duration.millis(100) }))
      assert.strictEqual(reason._tag, "TimedOut")
      assert.notInclude(reason.detail, "BLPOP")
    }))

  it.live("without isCluster, the layer still recognises a Cluster", () =>
    Effect.gen(function*() {
      for (const driver of [new Cluster([], { lazyConnect: true }), new Driver({ port: 1, lazyConnect: true })]) {
        const { kind } = yield* connect({ client: without(["isCluster"], driver) }, "")
        assert.strictEqual(kind, driver instanceof Cluster ? "cluster" : "standalone")
      }
    }))
})

it("only one source file reads the undocumented fields of ioredis", () => {
  const folder = path.join(import.meta.dirname, "../../../../src")
  const users = readdirSync(folder, { recursive: true, encoding: "utf8" }).filter((name) =>
    /red(is|lock).*\.ts$/i.test(name)
    && /\.(stream|condition|commandQueue|connector|isCluster)\b|\{ stream \}/.test(
      readFileSync(path.join(folder, name), "utf8")
    )
  )
  assert.deepStrictEqual(users.map((name) => path.basename(name)), ["ioredisInternals.ts"])
})
