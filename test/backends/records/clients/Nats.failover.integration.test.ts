/** The client of the NATS layer, while a server is unreachable or the credentials are replaced. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Schema } from "effect"
import type { LockBackend } from "effect-lock"
import * as Nats from "effect-lock/layers/Nats"
import { readFileSync, writeFileSync } from "node:fs"
import type { Socket } from "node:net"
import { addressesIn } from "../../../../src/backends/records/stores/nats/connection.ts"
import { tried } from "../../../support/backends/storeLocks.ts"
import { server as stage } from "../../../support/servers/connectionFailures.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { freePort } from "../../../support/servers/ServerProcess.ts"
import * as Stores from "../../../support/servers/stores.ts"
import { until } from "../../../support/until.ts"
import { allFailWith, answered, at, cluster, failsWith, on, survives } from "./failover.ts"
import { untilItSucceeds } from "./serverTests.ts"

const { nats, presentStores, secret, user } = Stores

it("a string with commas is parsed as a list of NATS servers", () => {
  assert.deepStrictEqual(addressesIn("nats://a:1, b:2,,[::1]:3,"), ["nats://a:1", "b:2", "[::1]:3"])
  assert.deepStrictEqual(addressesIn("nats://u:p,q@a:1,tls://u:p,q@b"), ["nats://a:1", "tls://b"])
})

it.effect.prop("every server in a list of NATS servers is found, whatever characters its login has", {
  logins: Schema.Array(Schema.Array(Schema.Literals([..."a:,@% "]))),
  comma: Schema.Literals([",", ", ", ",,"])
}, ({ comma, logins }) =>
  Effect.sync(() => {
    const urls = logins.map((login, index) => `nats://${login.length === 0 ? "" : `${login.join("")}@`}h${index}:1`)
    assert.deepStrictEqual(addressesIn(urls.join(comma)), logins.map((_, index) => `nats://h${index}:1`))
  }), { arbitrary: { runs: 200, seed: 1 } })

describe.skipIf(!presentStores.includes(nats))("NATS", () => {
  it.live("the client moves to a server that the cluster announced, or to the next in its list", () =>
    Effect.gen(function*() {
      const { first, keeper, second } = yield* cluster()
      // The servers keep running, so that no election is needed. Only the connection to them is cut.
      const [one, last] = [yield* faultProxy(first.port), yield* faultProxy(second.port)]
      yield* survives(on(at(one)), () => one.refuse)
      const list = `nats://${at(last)},nats://${at(keeper)},nats://${at(last)}`
      yield* survives(on(list, { ignoreClusterUpdates: true, noRandomize: true }), () => last.refuse)

      const onlyKnownServer = yield* faultProxy(first.port)
      const locks = yield* on(at(onlyKnownServer), { ignoreClusterUpdates: true })
      assert.strictEqual(yield* answered(locks), "granted")
      yield* onlyKnownServer.refuse
      yield* failsWith(locks, /Unreachable: ECONNREFUSED/)
    }))

  it.live("the client skips a server that does not answer, and keeps only one connection", () =>
    Effect.gen(function*() {
      const { port } = yield* nats.start
      const [slow, quick] = [yield* faultProxy(port), yield* faultProxy(port)]
      const sockets: Array<Socket> = []
      const silent = yield* stage((socket) => void sockets.push(socket))
      yield* slow.set({ latency: 700 })
      yield* Effect.scoped(Effect.gen(function*() {
        const locks = yield* on([silent, slow, quick].map(at), { noRandomize: true, timeout: 600_000 })
        assert.strictEqual(yield* tried(Effect.succeed(locks)), "granted")
        yield* until("the later one is closed", () => slow.connections() + quick.connections() === 1)
      }))
      yield* until("both are closed", () => slow.connections() + quick.connections() === 0)
      assert.lengthOf(sockets, 1)
    }))

  it.live("the layer reports a wrong password at once, although another server is down", () =>
    Effect.gen(function*() {
      const servers = [{ port: yield* freePort }, yield* nats.start, { port: yield* freePort }].map(at)
      assert.match(
        yield* tried(on(servers, { pass: "wrong", noRandomize: true })),
        /Unauthorized: (?!the credentials have worked)/
      )
    }))

  it.live("the client retries its login until it has the replaced password", () =>
    Effect.gen(function*() {
      // A reload drops the settings that are only on the command line.
      const server = yield* Stores.natsServer({ jetstream: { store_dir: "." } }, false)
      yield* untilItSucceeds(() => Stores.natsBucket(server.port, "locks"))
      let pass = secret
      const replace = (...backends: ReadonlyArray<LockBackend["Service"]>) =>
        Effect.gen(function*() {
          const file = `${server.directory}/nats.conf`
          writeFileSync(file, readFileSync(file, "utf8").replace(secret, "next"))
          yield* server.signal("SIGHUP")
          yield* allFailWith(backends, /have worked, but fail now: AuthorizationError/)
          pass = "next"
        })
      const options = { servers: at(server), authenticator: () => ({ user, pass }) }
      yield* survives(Nats.make({ bucket: "locks", options }), replace)
    }))
})
