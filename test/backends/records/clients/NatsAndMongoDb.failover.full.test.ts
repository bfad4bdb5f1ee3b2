/** The clients of the NATS and MongoDB layers, while a server is killed or frozen, or the credentials are replaced. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import type { LockBackend } from "effect-lock"
import * as MongoDb from "effect-lock/layers/MongoDb"
import * as Nats from "effect-lock/layers/Nats"
import { writeFileSync } from "node:fs"
import { backendAt, tried } from "../../../support/backends/storeLocks.ts"
import { folder } from "../../../support/commandLine.ts"
import { certificateFor } from "../../../support/servers/certificate.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { type ServerProcess } from "../../../support/servers/ServerProcess.ts"
import * as Stores from "../../../support/servers/stores.ts"
import { until } from "../../../support/until.ts"
import { allFailWith, answered, at, cluster, failsWith, on, survives } from "./failover.ts"
import { untilItSucceeds } from "./serverTests.ts"

const { mongodb, nats, presentStores, secret, user } = Stores
const { promise } = Effect

const freeze = (server: ServerProcess) =>
  Effect.acquireRelease(server.signal("SIGSTOP"), () => server.signal("SIGCONT"))

describe.skipIf(!presentStores.includes(nats))("NATS", () => {
  it.live("behind a balancer, the client neither waits for silent announced servers nor uses another cluster's", () =>
    Effect.gen(function*() {
      const foreign = yield* faultProxy((yield* nats.start).port)
      const balancer = yield* faultProxy((yield* cluster({ client_advertise: at(foreign) })).first.port)
      for (const behaviour of [foreign.heal, foreign.blackHole]) {
        const locks = yield* on(at(balancer), { timeout: 600_000 })
        assert.strictEqual(yield* answered(locks), "granted")
        const sent = foreign.sent()
        yield* Effect.andThen(behaviour, balancer.refuse)
        yield* failsWith(locks, /Unreachable: ECONNREFUSED/)
        if (behaviour === foreign.heal) {
          yield* until("the client has left the other cluster", () => foreign.sent() > sent && !foreign.connections())
        }
        yield* balancer.listen
        assert.strictEqual(yield* answered(locks), "granted")
      }
    }))

  for (const [what, injectFault] of Object.entries({ ends: ({ kill }: ServerProcess) => kill, freezes: freeze })) {
    it.live(`with default options, a holder keeps its lock when the only server in the URL ${what}`, () =>
      Effect.gen(function*() {
        const { first } = yield* cluster()
        yield* survives(backendAt(nats.url(first.port)), () => injectFault(first), {})
      }))

    if (Stores.isOldNats()) continue
    it.live(`with default options, a holder keeps its lock when the URL's server leads three replicas and ${what}`, () =>
      Effect.gen(function*() {
        const leader = yield* Stores.natsLeader((yield* Stores.natsCluster).servers)
        yield* survives(backendAt(nats.url(leader.port)), () => injectFault(leader), {})
      }))
  }

  it.live("the client expects the certificate of the dialled name from a server announced by its address", () =>
    Effect.gen(function*() {
      const [{ cert, key }, files] = [yield* certificateFor("DNS:localhost"), yield* folder]
      writeFileSync(`${files}/cert`, cert)
      writeFileSync(`${files}/key`, key)
      const tls = { ca: String(cert) }
      const settings = { tls: { cert_file: `${files}/cert`, key_file: `${files}/key`, timeout: 60 } }
      const { first, second } = yield* cluster(settings, { ...tls, servername: "localhost" })
      // Over TLS, the cluster announces its servers only when they change.
      const fault = (...backends: ReadonlyArray<LockBackend["Service"]>) =>
        Effect.all([second.kill, second.start, ...backends.map((locks) => answered(locks)), first.kill])
      yield* survives(on(`localhost:${first.port}`, { tls }), fault)
    }))

  it.live("after its JWT has expired, the client retries its login until it has a new one", () =>
    Effect.gen(function*() {
      const { credsAuthenticator, nkeys } = yield* promise(() => import("@nats-io/transport-node"))
      type Pair = ReturnType<typeof nkeys.createUser>
      const [operator, system, account] = [nkeys.createOperator(), nkeys.createAccount(), nkeys.createAccount()]
      const encoded = (data: string | Uint8Array) => Buffer.from(data).toString("base64url")
      const jwt = (issuer: Pair, subject: Pair, claims: object, exp?: number) => {
        const body = { iss: issuer.getPublicKey(), sub: subject.getPublicKey(), exp, nats: { ...claims, version: 2 } }
        const text = [{ typ: "JWT", alg: "ed25519-nkey" }, body].map((it) => encoded(JSON.stringify(it))).join(".")
        return `${text}.${encoded(issuer.sign(Buffer.from(text)))}`
      }
      const unlimited = { subs: -1, data: -1, payload: -1 }
      const credsUntil = (exp?: number) => {
        const pair = nkeys.createUser()
        const block = (name: string, text: string) => `-----BEGIN ${name}-----\n${text}\n------END ${name}------\n\n`
        const token = jwt(account, pair, { type: "user", ...unlimited }, exp)
        return Buffer.from(block("NATS USER JWT", token) + block("USER NKEY SEED", String(Buffer.from(pair.getSeed()))))
      }
      const limits = { ...unlimited, conn: -1, disk_storage: -1, streams: -1, consumer: -1 }
      const { port } = yield* Stores.natsServer({
        authorization: undefined,
        operator: jwt(operator, operator, { type: "operator" }),
        system_account: system.getPublicKey(),
        resolver: "MEMORY",
        resolver_preload: {
          [system.getPublicKey()]: jwt(operator, system, { type: "account" }),
          [account.getPublicKey()]: jwt(operator, account, { type: "account", limits })
        }
      })
      let creds = credsUntil()
      const proxy = yield* faultProxy(port)
      const options = { servers: at(proxy), authenticator: credsAuthenticator(() => creds) }
      const { connect } = yield* promise(() => import("@nats-io/transport-node"))
      const { Kvm } = yield* promise(() => import("@nats-io/kv"))
      yield* untilItSucceeds(() =>
        connect(options).then((it) => new Kvm(it as never).create("locks").finally(() => it.close()))
      )

      creds = credsUntil(1)
      assert.match(
        yield* tried(Nats.make({ bucket: "locks", options })),
        /Unauthorized: (?!the credentials have worked)/
      )
      creds = credsUntil()
      const expire = (...backends: ReadonlyArray<LockBackend["Service"]>) =>
        Effect.gen(function*() {
          creds = credsUntil(Math.ceil(Date.now() / 1000) + 3)
          yield* proxy.reset
          yield* allFailWith(backends, /have worked, but fail now/)
          creds = credsUntil()
        })
      yield* survives(Nats.make({ bucket: "locks", options }), expire)
    }))
})

if (Stores.chosenStores.includes(mongodb)) {
  describe.skipIf(!presentStores.includes(mongodb))("MongoDB", () => {
    it.live("after its user was dropped, the client retries its login until the user is back", () =>
      Effect.gen(function*() {
        const { port } = yield* mongodb.start
        const admin = (command: object) => promise(() => Stores.mongoCommand(Stores.mongoAdmin(port), "app", command))
        const replace = (...backends: ReadonlyArray<LockBackend["Service"]>) =>
          Effect.gen(function*() {
            yield* admin({ dropUser: user })
            yield* allFailWith(backends, /have worked, but fail now: AuthenticationFailed/)
            yield* admin({ createUser: user, pwd: secret, roles: ["locks"] })
          })
        yield* survives(MongoDb.make({ url: mongodb.url(port) }), replace)
      }))

    // A frozen primary can block majority writes for over 20 seconds, so the manual advises a longer ttl for that fault.
    const failovers = [
      { what: "ends", injectFault: ({ kill }: ServerProcess) => kill, options: {}, faultAt: 8500 },
      { what: "freezes", injectFault: freeze, options: { ttl: 60_000 }, faultAt: 17_000 }
    ]
    for (const { faultAt, injectFault, options, what } of failovers) {
      const settings = options.ttl === undefined ? "default options" : "the advised ttl"
      it.live(`with ${settings}, a holder keeps its lock when the primary, the only member in the URL, ${what}`, () =>
        Effect.gen(function*() {
          const servers = yield* Effect.replicateEffect(Stores.mongoServer(), 3, { concurrency: 3 })
          const hosts = servers.map(({ port }) => `127.0.0.1:${port}`)
          // Only one of the survivors can be elected. Two can tie, and the second election then outlasts a lease.
          const members = hosts.map((host, _id) => ({ _id, host, priority: _id < 2 ? 1 : 0 }))
          const replSetInitiate = { _id: "locks", members }
          yield* promise(() => Stores.mongoCommand(Stores.mongoLocal(servers[0]!.port), "admin", { replSetInitiate }))
          const url = `mongodb://${hosts.join()}/app?replicaSet=locks`
          // All three have the data before one fails.
          const write = { insert: "ready", documents: [{}], writeConcern: { w: 3 } }
          yield* untilItSucceeds(() => Stores.mongoCommand(url, "app", write))
          const { primary } = yield* untilItSucceeds(() => Stores.mongoCommand(url, "admin", { hello: 1 }))
          // The worst moment: just before a renewal.
          const fault = () => Effect.andThen(Effect.sleep(faultAt), injectFault(servers[hosts.indexOf(primary)]!))
          yield* survives(backendAt(`mongodb://${primary}/app`), fault, options)
        }))
    }
  })
}
