/**
 * Stores whose answers pass a machine with another clock: a proxy that writes its own `Date`, and MongoDB's routers.
 * `test:faults` runs a sample on dynalite.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Schedule } from "effect"
import { createServer, request } from "node:http"
import type { AddressInfo } from "node:net"
import * as path from "node:path"
import type { Part } from "../../../../src/internal/contract/parts.ts"
import { operationsWith } from "../../../support/backends/operations.ts"
import { backendAt } from "../../../support/backends/storeLocks.ts"
import { startVersion } from "../../../support/released/versions.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { serverClock } from "../../../support/servers/ServerClock.ts"
import { isInstalled, programOf, serverProcess } from "../../../support/servers/ServerProcess.ts"
import {
  azurite,
  dynalite,
  minio,
  mongoCommand,
  mongodb,
  mongoLocal,
  mongoServer,
  presentStores
} from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"
import { until } from "../../../support/until.ts"

const budget = Duration.minutes(1)
const oneOfTwo = { permits: 1, limit: 2 }
// The offsets are beyond this ttl, and no test runs for so long: no verdict depends on speed.
const long = Duration.minutes(10)
// The AWS SDK signs by the `Date` that it gets, and servers refuse signatures that are 15 minutes off.
const offset = 1.4 * Duration.toMillis(long)

const present = sized({ whole: presentStores, sample: presentStores.filter((store) => store === dynalite) })

const operations = operationsWith({ ttl: long, budget })

let owners = 0

/** A new process that tries once. With `gives`, it releases what it got. */
const attempt = (url: string, key: string, ttl: Duration.Duration, part?: Part, gives = true) =>
  Effect.scoped(Effect.gen(function*() {
    const [locks, ownerId] = [operations(yield* backendAt(url), { key, part, ttl }), `owner${owners++}`]
    const reply = yield* locks.tryAcquire(ownerId)
    if (reply._tag === "Acquired" && gives) yield* locks.release(ownerId, reply.handle)
    return reply._tag
  }))

/** Holders at one URL, and processes that come and go at another. `outage` happens in the middle. */
const keepsHolders = (name: string, holders: string, others: string, outage: Effect.Effect<void>) =>
  Effect.gen(function*() {
    for (const part of [undefined, oneOfTwo]) {
      const key = `${name}/${part === undefined ? "lock" : "permits"}`
      const [locks, ownerId] = [operations(yield* backendAt(holders), { key, part }), `owner${owners++}`]
      const { handle } = yield* locks.acquire(ownerId)
      for (let round = 0; round < 4; round++) {
        if (round === 2 && part !== undefined) yield* outage
        if (part !== undefined) assert.strictEqual(yield* again(attempt(others, key, long, part)), "Acquired")
        assert.strictEqual(yield* again(attempt(others, key, long)), "Held", `${key}, round ${round}`)
      }
      assert.lengthOf(yield* operations(yield* backendAt(others)).inspect({ key }), 1)
      assert.strictEqual(yield* again(locks.renewalOutcome(ownerId, handle)), "Renewed")
    }
  })

/** A holder of a permit dies. Processes that try once keep writing its record, until one gets the whole lock. */
const takesOverExpired = (key: string, holders: string, others: string) =>
  Effect.gen(function*() {
    const ttl = Duration.seconds(2)
    assert.strictEqual(yield* attempt(holders, key, ttl, oneOfTwo, false), "Acquired")
    const round = Effect.andThen(attempt(others, key, long, oneOfTwo), attempt(others, key, long))
    yield* until("a process gets the whole lock", round, (answer) => answer === "Acquired", { pause: "200 millis" })
  })

const again = <A, E extends { readonly isRetryable: boolean }, R>(self: Effect.Effect<A, E, R>) =>
  Effect.retry(self, { while: (error) => error.isRetryable, schedule: Schedule.spaced(200) })

/** A proxy whose `Date` is ahead by so many milliseconds. */
const proxyOf = (target: number, ahead: number) =>
  Effect.gen(function*() {
    const server = createServer((incoming, outgoing) => {
      const { headers, method, url } = incoming
      const passed = request(
        { host: "127.0.0.1", port: target, headers, method, path: url, agent: false },
        (answer) => {
          const date = new Date(Date.now() + ahead).toUTCString()
          answer.pipe(outgoing.writeHead(answer.statusCode!, { ...answer.headers, date }))
        }
      )
      incoming.pipe(passed.on("error", () => outgoing.destroy()))
    })
    yield* Effect.acquireRelease(
      Effect.callback<void>((resume) => void server.listen(0, "127.0.0.1", () => resume(Effect.void))),
      () => Effect.sync(() => server.close().closeAllConnections())
    )
    return { port: (server.address() as AddressInfo).port, cut: Effect.sync(() => server.closeAllConnections()) }
  })

for (const store of [minio, azurite, dynalite].filter((store) => present.includes(store))) {
  describe(`${store.name} behind a proxy whose clock is ahead`, () => {
    const started = oncePerFile(store.start)

    it.live("no lease expires early, and a crashed holder's lease is taken over", () =>
      Effect.gen(function*() {
        const server = yield* started
        const proxy = yield* proxyOf(server.port, offset)
        const behind = store.url(proxy.port)
        // DynamoDB stamps nothing itself, so its processes must get their `Date` from one clock.
        const direct = store === dynalite ? behind : store.url(server.port)
        const outage = store.isDurable ? Effect.andThen(server.kill, server.start) : proxy.cut
        yield* keepsHolders("direct", direct, behind, outage)
        yield* keepsHolders("behind", behind, behind, proxy.cut)
        yield* takesOverExpired("dead", direct, behind)
      }))
  })
}

const routerOf = (config: number) =>
  Effect.gen(function*() {
    const { environment, step } = yield* serverClock
    const server = yield* serverProcess({
      name: "mongos",
      command: ({ port }) => [
        programOf("mongod").replace(/mongod$/, "mongos"),
        "--bind_ip",
        "127.0.0.1",
        "--port",
        String(port),
        "--nounixsocket",
        "--quiet",
        "--configdb",
        `locks/127.0.0.1:${config}`
      ],
      env: environment,
      answers: (port) =>
        Effect.isSuccess(
          Effect.tryPromise(() =>
            mongoCommand(`${mongoLocal(port)}&serverSelectionTimeoutMS=1000`, "admin", { ping: 1 })
          )
        )
    })
    const { port, reset } = yield* faultProxy(server.port)
    return { url: `mongodb://127.0.0.1:${port}/app`, step, cut: reset }
  })

const command = (url: string, database: string, what: object) => Effect.promise(() => mongoCommand(url, database, what))

if (present.includes(mongodb) && isInstalled("cc")) {
  describe("mongodb behind two routers", () => {
    const routers = oncePerFile(Effect.gen(function*() {
      const shard = yield* mongoServer("--configsvr")
      const members = [{ _id: 0, host: `127.0.0.1:${shard.port}` }]
      yield* command(mongoLocal(shard.port), "admin", { replSetInitiate: { _id: "locks", configsvr: true, members } })
      const [one, other] = [yield* routerOf(shard.port), yield* routerOf(shard.port)]
      // The server of the configuration is also the only shard.
      yield* command(one.url, "admin", { transitionFromDedicatedConfigServer: 1 })
      yield* command(one.url, "app", { create: "effect_lock" })
      return [one, other] as const
    }))

    it.live(
      "the previous release reads this version's documents, also if a write stops half way",
      () =>
        Effect.gen(function*() {
          const [{ url }] = yield* routers
          const old = yield* startVersion(path.join(import.meta.dirname, "../../../released/0.3"))
          const byOld = old.send("verb", { url, key: "half", ownerId: "old", verb: "tryAcquire" })
          assert.strictEqual(yield* attempt(url, "half", long, undefined, false), "Acquired")
          const [document] = (yield* command(url, "app", { find: "effect_lock" })).cursor.firstBatch
          assert.sameMembers(Object.keys(document), ["_id", "text", "version", "at"])
          assert.strictEqual((yield* byOld).said, "Held")
          const stoppedAt = (at: number) =>
            command(url, "app", {
              update: "effect_lock",
              updates: [{ q: { _id: document._id }, u: { $set: { at: NaN, shardTime: new Date(at) } } }]
            })
          yield* stoppedAt(document.at)
          assert.deepStrictEqual([(yield* byOld).said, yield* attempt(url, "half", long)], ["Held", "Held"])
          yield* stoppedAt(document.at - offset)
          assert.strictEqual(yield* attempt(url, "half", long), "Acquired")
        }).pipe(Effect.provide(NodeServices.layer))
    )

    it.live(
      "with different clocks on the routers, no lease expires early, and a crashed holder's is taken over",
      () =>
        Effect.gen(function*() {
          const [behind, ahead] = yield* routers
          yield* Effect.andThen(behind.step(-offset), ahead.step(offset))
          yield* keepsHolders("behind", behind.url, ahead.url, Effect.andThen(behind.cut, ahead.cut))
          yield* keepsHolders("both behind", behind.url, behind.url, Effect.void)
          yield* takesOverExpired("dead", behind.url, ahead.url)
        })
    )
  })
}
