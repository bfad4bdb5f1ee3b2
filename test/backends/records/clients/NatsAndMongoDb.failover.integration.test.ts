/**
 * The clients that the NATS and MongoDB layers create: one of three servers is killed or frozen while there is a holder
 * and a waiter, or the credentials are replaced. The same for etcd is in test/backends/etcd.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit, Fiber, Logger, Schedule, Schema, Scope } from "effect"
import { LockBackend, type LockOptions, withLock } from "effect-lock"
import * as MongoDb from "effect-lock/layers/MongoDb"
import * as Nats from "effect-lock/layers/Nats"
import { readFileSync, writeFileSync } from "node:fs"
import type { Socket } from "node:net"
import { addressesIn } from "../../../../src/backends/nats/connection.ts"
import { backendAt, type Made, tried } from "../../../support/backends/storeLocks.ts"
import { folder } from "../../../support/commandLine.ts"
import { immediately } from "../../../support/immediately.ts"
import { certificateFor } from "../../../support/servers/certificate.ts"
import { server as stage } from "../../../support/servers/connectionFailures.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { freePort, type ServerProcess } from "../../../support/servers/ServerProcess.ts"
import * as Stores from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"
import { until } from "../../../support/until.ts"
import { untilItSucceeds, whileElecting } from "./serverTests.ts"

const { mongodb, nats, presentStores, secret, user } = Stores
const { promise } = Effect

const isWhole = sized({ whole: true, sample: false })

const again = Schedule.spaced(200)

const answered = (locks: LockBackend["Service"], key = "probe") =>
  until(
    "the store answers",
    tried(Effect.succeed(locks), key),
    (outcome) => !/Unreachable|TimedOut|Throttled|have worked/.test(outcome),
    whileElecting
  )

/** After `fault` the holder can renew, and the waiter still waits. It gets the lock at the release. */
const survives = Effect.fnUntraced(
  function*(
    made: Made,
    fault: (
      holder: LockBackend["Service"],
      waiter: LockBackend["Service"]
    ) => Effect.Effect<unknown, never, Scope.Scope>,
    options: LockOptions = { ttl: "5 minutes" }
  ) {
    const [holder, waiter, held] = [yield* made, yield* made, yield* Scope.fork(yield* Effect.scope)]
    for (const locks of [holder, waiter]) assert.strictEqual(yield* answered(locks), "granted")
    const lease = yield* withLock("k", options).pipe(Effect.provideService(LockBackend, holder), Scope.provide(held))
    const waiting = yield* withLock("k", { ...options, outageBudget: "5 minutes" }).pipe(
      Effect.provideService(LockBackend, waiter),
      Effect.forkChild(immediately)
    )
    yield* fault(holder, waiter)
    yield* Effect.retry(lease.renew, { schedule: again, while: ({ _tag }) => _tag === "LockBackendError" })
    assert.match(yield* answered(waiter, "other"), /^granted/)
    assert.isUndefined(waiting.pollUnsafe())
    yield* Scope.close(held, Exit.void)
    yield* (yield* Fiber.join(waiting)).check
  },
  Effect.scoped,
  Effect.provide(Logger.layer([]))
)

const freeze = (server: ServerProcess) =>
  Effect.acquireRelease(server.signal("SIGSTOP"), () => server.signal("SIGCONT"))

/** Tries a lock until the error matches. */
const failsWith = (locks: LockBackend["Service"], words: RegExp) =>
  until(`an error matches ${words}`, tried(Effect.succeed(locks), "probe", 3000), (it) => words.test(it), whileElecting)

const allFailWith = (backends: ReadonlyArray<LockBackend["Service"]>, words: RegExp) =>
  Effect.forEach(backends, (locks) => failsWith(locks, words), { concurrency: "unbounded" })

// -----------------------------------------------------------------------------
// NATS
// -----------------------------------------------------------------------------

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
  const login = { user, pass: secret }
  const at = ({ port }: { readonly port: number }) => `127.0.0.1:${port}`
  const on = (servers: string | Array<string>, more: object = {}, bucket = "locks") =>
    Nats.make({ bucket, options: { servers, ...login, ...more } })

  /** A server with the bucket, and two that forward requests to it. Several replicas would need a newer NATS. */
  const cluster = Effect.fnUntraced(function*(settings: object = {}, tls?: object) {
    const ports = yield* Effect.replicateEffect(freePort, 3)
    const routes = ports.map((port) => `nats://127.0.0.1:${port}`)
    const servers = yield* Effect.forEach(ports, (port, index) =>
      Stores.natsServer({
        server_name: `s${index}`,
        cluster: { name: "c", listen: at({ port }), routes },
        ...settings
      }), { concurrency: 3 })
    const keeper =
      servers[Number((yield* untilItSucceeds(() => Stores.natsBucket(servers[0]!.port, "locks", 1, tls)))![1])]!
    const [first, second] = servers.filter((server) => server !== keeper)
    return { first: first!, keeper, second: second! }
  })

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

  if (!isWhole) return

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

// -----------------------------------------------------------------------------
// MongoDB
// -----------------------------------------------------------------------------

if (presentStores.includes(mongodb)) {
  describe("MongoDB", () => {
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

    if (!isWhole) return

    for (const [what, injectFault] of Object.entries({ ends: ({ kill }: ServerProcess) => kill, freezes: freeze })) {
      it.live(`with default options, a holder keeps its lock when the primary, the only member in the URL, ${what}`, () =>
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
          const fault = () => Effect.andThen(Effect.sleep("8500 millis"), injectFault(servers[hosts.indexOf(primary)]!))
          yield* survives(backendAt(`mongodb://${primary}/app`), fault, {})
        }))
    }
  })
}
