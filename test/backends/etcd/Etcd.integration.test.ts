/**
 * One real etcd. Most tests run on the test clock: on the real one, a request that takes a second is sent again, which
 * changes the requests and tombstones that they expect.
 */
import { assert, describe, it } from "@effect/vitest"
import {
  Config,
  ConfigProvider,
  Duration,
  Effect,
  Exit,
  Fiber,
  Layer,
  Logger,
  Option,
  Redacted,
  Schema,
  Scope,
  Stream
} from "effect"
import { Lock, LockBackend, type LockBackendError, withLock } from "effect-lock"
import * as Etcd from "effect-lock/layers/Etcd"
import { FetchHttpClient, type HttpClient } from "effect/http"
import { TestClock } from "effect/testing"
import { createServer } from "node:http"
import { afterAll } from "vitest"
import { maxRequestTimeout } from "../../../src/backends/etcd/gateway.ts"
import { leaseId, namesOf, reservationKeyOf } from "../../../src/backends/etcd/record.ts"
import {
  answer,
  backend,
  base64,
  budget,
  type Intercept,
  keysUnder,
  leases,
  sendToEtcd
} from "../../support/backends/etcdLocks.ts"
import { granted, holderOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { etcdServer } from "../../support/servers/EtcdServer.ts"
import { faultProxy } from "../../support/servers/FaultProxy.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import { wrongTypesAccepted } from "../../support/wrongOptionTypes.ts"

const installed = isInstalled("etcd")
const scope = Scope.makeUnsafe()
afterAll(() => Effect.runPromise(Scope.close(scope, Exit.void)))
const server = installed ? await Effect.runPromise(Scope.provide(etcdServer(), scope)) : undefined
const url = server?.url ?? ""
const endpoints = [url]

let names = 0
const fresh = () => `t${++names}`

/** A request that is never answered. The test clock moves on to its timeout. */
const unanswered = Effect.andThen(Effect.forkDetach(TestClock.adjust(maxRequestTimeout)), Effect.never)

const reasonOf = (error: LockBackendError) => error.reason._tag

/** An HTTP server that answers everything alike. */
const fixedAnswerServer = (status: number, text: string) =>
  Effect.acquireRelease(
    Effect.callback<{ readonly url: string; readonly close: () => void }>((resume) => {
      const http = createServer((_, response) => response.writeHead(status).end(text)).listen(0, "127.0.0.1", () => {
        const address = http.address()
        const port = typeof address === "object" && address !== null ? address.port : 0
        const close = () => {
          http.closeAllConnections()
          http.close()
        }
        resume(Effect.succeed({ url: `http://127.0.0.1:${port}`, close }))
      })
    }),
    ({ close }) => Effect.sync(close)
  )

describe("options of etcd", () => {
  const auth = { user: "u", password: Redacted.make("p") }
  const wrong: ReadonlyArray<readonly [string, object, RegExp]> = [
    ["no endpoints", { endpoints: [] }, /endpoints must be client URLs/],
    ["no URL", { endpoints: ["http://a:2379", "b:2379"] }, /endpoints\[1\] must be a URL with http or https/],
    ["another scheme", { endpoints: ["etcd://a"] }, /endpoints\[0\] must be a URL/],
    ["a list in one string", { endpoints: ["http://a,http://b"] }, /endpoints\[0\] has several URLs: split/],
    ["a query", { endpoints: ["http://a:2379/?x=1"] }, /endpoints\[0\] must be a URL/],
    ["credentials in a URL", { endpoints: ["http://root:canary@a:2379"] }, /contains credentials: pass auth/],
    ["no user", { endpoints, auth: { ...auth, user: "" } }, /auth is an object; allowed: \{ user, password \}/],
    [
      "a bare password",
      { endpoints, auth: { user: "u", password: "canary" } },
      /auth is an object; allowed: \{ user, password \}/
    ],
    ["a bad namespace", { endpoints, namespace: "a\nb" }, /namespace/],
    ["a bad default", { endpoints, defaults: { ttl: -1 } }, /defaults: ttl/]
  ].map(([name, options, message]) => [
    String(name),
    { endpoints: ["http://127.0.0.1:1"], ...(options as object) },
    message as RegExp
  ])
  for (const [name, options, message] of wrong) {
    it.effect(`the layer refuses ${name} with Misconfigured before it sends anything`, () =>
      Effect.gen(function*() {
        const error = yield* Effect.flip(backend(options as Etcd.Options))
        assert.strictEqual(reasonOf(error), "Misconfigured")
        assert.match(error.message, message)
        assert.notMatch(error.message, /canary/)
      }))
  }

  it.effect("the layer refuses options of the wrong type with Misconfigured", () =>
    Effect.gen(function*() {
      const right = { endpoints: ["http://127.0.0.1:1"] }
      const names = ["endpoints", "auth", "namespace", "defaults"]
      const wrong = [
        ...yield* wrongTypesAccepted<Etcd.Options, HttpClient.HttpClient>(right, Etcd.make, names),
        ...yield* wrongTypesAccepted<Etcd.NodeOptions, never>(
          right,
          (options) => Layer.build(Etcd.layerNode(options)),
          [
            ...names,
            "tls"
          ]
        )
      ]
      assert.deepStrictEqual(wrong, [])
    }).pipe(Effect.provide(FetchHttpClient.layer)))

  it.effect("a client certificate without its key is Misconfigured", () =>
    Effect.gen(function*() {
      const layer = Etcd.layerNode({ endpoints: ["https://127.0.0.1:1"], tls: { cert: "x" } })
      const error = yield* Effect.flip(Layer.build(layer))
      assert.match(error.message, /tls\.cert and tls\.key must be given together/)
    }))
})

describe.skipIf(!installed)("etcd", () => {
  it.live("layerConfig reads the options from configuration, and works with any HttpClient", () =>
    Effect.gen(function*() {
      const layer = Etcd.layerConfig({
        endpoints: Config.Array(Schema.String, "ETCD_ENDPOINTS"),
        namespace: Config.String("NAMESPACE")
      }).pipe(Layer.provide(FetchHttpClient.layer))
      const provider = ConfigProvider.fromUnknown({ ETCD_ENDPOINTS: endpoints, NAMESPACE: "from-config" })
      const held = yield* keysUnder(url, "effect-lock/from-config/").pipe(
        Lock.guard("k"),
        Effect.provide(layer),
        Effect.provideService(ConfigProvider.ConfigProvider, provider)
      )
      assert.deepStrictEqual(held.map(({ key }) => key), ["effect-lock/from-config/locks/k"])
    }))

  it.effect("an acquisition and a renewal take two requests, a release and a repeated refusal take one", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const b = yield* backend({ endpoints, namespace })
      const { handle } = yield* a.acquire("a")
      assert.deepStrictEqual(a.sent(), ["lease/grant", "kv/txn"])
      yield* a.renew("a", handle)
      assert.deepStrictEqual(a.sent(), ["lease/keepalive", "kv/range"])
      assert.strictEqual(holderOf(yield* b.tryAcquire("b", { willWait: true })), "a")
      assert.deepStrictEqual(b.sent(), ["lease/grant", "kv/txn"])
      assert.strictEqual(holderOf(yield* b.tryAcquire("b", { willWait: true })), "a")
      assert.deepStrictEqual(b.sent(), ["kv/range"])
      assert.strictEqual(holderOf(yield* b.tryAcquire("c")), "a")
      assert.deepStrictEqual(b.sent(), ["kv/range"])
      assert.strictEqual((yield* b.inspect())[0]?.ownerId, "a")
      assert.deepStrictEqual(b.sent(), ["kv/range", "lease/timetolive"])
      assert.strictEqual(yield* a.release("a", handle), "Released")
      assert.deepStrictEqual(a.sent(), ["lease/revoke"])
      const second = yield* b.acquire("b", { willWait: true })
      assert.deepStrictEqual(b.sent(), ["kv/range", "lease/keepalive", "kv/txn"])
      yield* b.release("b", second.handle)
    }))

  it.effect("a waiter whose etcd lease has expired gets a lease with a new id", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const b = yield* backend({ endpoints, namespace })
      const { handle } = yield* a.acquire("a")
      assert.strictEqual(holderOf(yield* b.tryAcquire("b", { willWait: true })), "a")
      const first = leaseId(namesOf(namespace), "k", "b")
      yield* sendToEtcd(url, "lease/revoke", { ID: first })
      yield* a.release("a", handle)
      const later = yield* b.acquire("b", { willWait: true })
      const [key] = yield* keysUnder(url, `effect-lock/${namespace}/locks/`)
      assert.notStrictEqual(key?.lease, first)
      b.sent()
      assert.strictEqual((yield* b.renew("b", later.handle))._tag, "Renewed")
      assert.strictEqual(yield* b.release("b", later.handle), "Released")
      assert.deepStrictEqual(b.sent(), ["lease/keepalive", "kv/range", "lease/revoke"])
    }))

  it.effect("a grant lasts the requested ttl even if a shorter etcd lease with its id exists", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const lease = leaseId(namesOf(namespace), "k", "a")
      yield* sendToEtcd(url, "lease/grant", { ID: lease, TTL: "300" })
      const a = yield* backend({ endpoints, namespace })
      const { grantedTtl, handle } = yield* a.acquire("a", { ttl: 600_000 })
      assert.deepStrictEqual(grantedTtl, Duration.minutes(10))
      const [key] = yield* keysUnder(url, `effect-lock/${namespace}/locks/`)
      assert.isAbove(Number((yield* sendToEtcd(url, "lease/timetolive", { ID: key?.lease })).TTL), 300)
      assert.strictEqual(yield* a.release("a", handle), "Released")
    }))

  it.effect("an acquisition fails and takes nothing if etcd refuses the lease", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const busy = JSON.stringify({ code: 8, message: "etcdserver: too many requests" })
      const a = yield* backend(
        { endpoints, namespace },
        (path, _body, send) => path === "lease/grant" ? Effect.sync(() => answer(busy, 429)) : send
      )
      assert.strictEqual(reasonOf(yield* Effect.flip(a.tryAcquire("a"))), "Throttled")
      assert.deepStrictEqual(a.sent(), ["lease/grant"])
      assert.deepStrictEqual(yield* keysUnder(url, `effect-lock/${namespace}/`), [])
    }))

  it.effect("a refused caller that does not wait leaves no etcd lease, and a waiter keeps one until it gives up", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const b = yield* backend({ endpoints, namespace })
      const c = yield* backend({ endpoints, namespace })
      const { handle } = yield* a.acquire("a")
      const before = new Set(yield* leases(url))
      const added = Effect.map(leases(url), (all) => all.filter((id) => !before.has(id)).length)
      yield* b.tryAcquire("b")
      assert.deepStrictEqual(b.sent(), ["lease/grant", "kv/txn", "lease/revoke"])
      assert.strictEqual(yield* added, 0)
      yield* c.tryAcquire("c", { willWait: true })
      assert.strictEqual(yield* added, 1)
      assert.strictEqual(yield* c.release("c"), "NotHeld")
      assert.strictEqual(yield* added, 0)
      yield* a.release("a", handle)
    }))

  it.effect("the fencing token comes from the key's create revision, and the key is attached to the holder's lease", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const grant = yield* a.acquire("a", { ttl: 601_234.5 })
      const [key] = yield* keysUnder(url, `effect-lock/${namespace}/`)
      assert.deepStrictEqual(grant.fencingToken, Option.some(BigInt(key?.revision ?? 0) * 1024n))
      assert.deepStrictEqual(grant.grantedTtl, Duration.seconds(602))
      const { grantedTTL, keys } = yield* sendToEtcd(url, "lease/timetolive", { ID: key?.lease, keys: true })
      assert.strictEqual(grantedTTL, "602")
      assert.deepStrictEqual(keys, [base64(`effect-lock/${namespace}/locks/k`)])
      yield* a.release("a", grant.handle)
    }))

  it.effect("a renewal with a longer ttl moves the lock to a longer lease, and the release still frees it", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const { fencingToken, handle } = yield* a.acquire("a", { ttl: 300_000 })
      const renewal = yield* a.renew("a", handle, { ttl: 900_000 })
      assert(renewal._tag === "Renewed")
      assert.deepStrictEqual(renewal.grantedTtl, Duration.seconds(900))
      assert.isAbove(Duration.toSeconds(Option.getOrThrow((yield* a.inspect())[0]!.remaining)), 600)
      assert.deepStrictEqual((yield* a.inspect())[0]?.fencingToken, fencingToken)
      assert.strictEqual((yield* a.renew("a", handle, { ttl: 300_000 }))._tag, "Renewed")
      assert.strictEqual(yield* a.release("a", handle), "Released")
      assert.deepStrictEqual(yield* keysUnder(url, `effect-lock/${namespace}/`), [])
    }))

  it.effect("a lock in its cooldown names its last holder, and has a lease that nobody renews", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      // The lock was moved to a longer lease meanwhile.
      const { fencingToken, handle } = yield* a.acquire("a", { ttl: 300_000 })
      yield* a.renew("a", handle, { ttl: 900_000 })
      const close = a.release("a", handle, { closedFor: 600_000 })
      assert.strictEqual(yield* close, "Released")
      const [key, ...more] = yield* keysUnder(url, `effect-lock/${namespace}/`)
      assert.deepStrictEqual([key?.revision, more.length], [handle, 0])
      const holder = (yield* a.inspect())[0]
      assert.deepStrictEqual([holder?.ownerId, holder?.fencingToken], ["closed:a", fencingToken])
      const lease = { ID: key?.lease }
      assert.strictEqual((yield* sendToEtcd(url, "lease/timetolive", lease)).grantedTTL, "600")
      // The release is repeated, as after a lost answer.
      a.sent()
      assert.strictEqual(yield* close, "Released")
      assert.notInclude(a.sent(), "lease/keepalive")
      assert.strictEqual((yield* a.renew("a", handle))._tag, "Lost")
    }))

  it.live("break ends the holder's lease, and its work is interrupted with Gone", () =>
    Effect.gen(function*() {
      const { backend: service } = yield* backend({ endpoints, namespace: fresh() })
      const other = yield* backend({ endpoints, namespace: `t${names}` })
      const lease = yield* withLock("k", { ttl: "10 minutes", renewEvery: 100 }).pipe(
        Effect.provideService(LockBackend, service)
      )
      const work = yield* Effect.forkChild(Effect.flip(lease.guard(Effect.never)), immediately)
      const broken = yield* Lock.break("k", lease.ownerId, { now: true }).pipe(
        Effect.provideService(LockBackend, other.backend)
      )
      assert.strictEqual(broken, "Broken")
      yield* other.acquire("next", { key: "other" })
      assert.strictEqual((yield* Fiber.join(work)).reason, "Gone")
      const draining = yield* Effect.flip(
        other.backend.break!({ key: "k", ownerId: "x", now: false, budget })
      )
      assert.strictEqual(reasonOf(draining), "Misconfigured")
    }).pipe(Effect.provide(Logger.layer([]))))

  it.effect("list returns each lock once when there are more than fit on a page", () =>
    Effect.gen(function*() {
      const { backend: service, tryAcquire } = yield* backend({ endpoints, namespace: fresh() })
      // A page ends between a key and a longer key that starts with it.
      const keys = ["job/"]
      for (let index = 100; index < 400; index++) keys.push(`job/${index}`, `job/${index}!`)
      yield* Effect.forEach(keys, (key) => tryAcquire(`owner-${key}`, { key }), { concurrency: 16, discard: true })
      const listed = yield* Stream.runCollect(service.list!("job/"))
      assert.deepStrictEqual(listed.map(({ key }) => key), keys)
      assert.lengthOf(yield* Stream.runCollect(service.list!("job/10")), 20)
    }))
})

describe.skipIf(!installed)("foreign values at a lock's key", () => {
  const put = (namespace: string, value: string, lease?: string) =>
    sendToEtcd(url, "kv/put", {
      key: base64(`effect-lock/${namespace}/locks/k`),
      value: base64(value),
      ...(lease === undefined ? {} : { lease })
    })
  const grant = Effect.suspend(() => Effect.map(sendToEtcd(url, "lease/grant", { TTL: "600" }), ({ ID }) => ID))

  for (
    const [name, value, leased] of [
      ["a value that is not JSON", "hello", true],
      ["JSON that is not a record", "{\"a\":1}", true],
      ["a record without a lease", "{\"v\":1,\"ownerId\":\"x\",\"since\":1,\"metadata\":{}}", false],
      ["an empty value", "", true]
    ] as const
  ) {
    it.live(`${name} causes Misconfigured, and is not overwritten`, () =>
      Effect.gen(function*() {
        const namespace = fresh()
        const { inspect, tryAcquire } = yield* backend({ endpoints, namespace })
        yield* put(namespace, value, leased ? yield* grant : undefined)
        for (const verb of [tryAcquire("a"), inspect()]) {
          const error = yield* Effect.flip(verb as Effect.Effect<unknown, LockBackendError>)
          assert.strictEqual(reasonOf(error), "Misconfigured")
          assert.match(error.message, /delete the key/)
        }
        assert.strictEqual((yield* keysUnder(url, `effect-lock/${namespace}/`))[0]?.value, value)
      }))
  }

  it.effect("list omits a value that is not a lock", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const { backend: service, tryAcquire } = yield* backend({ endpoints, namespace })
      for (const key of ["a", "z"]) granted(yield* tryAcquire(key, { key }))
      yield* put(namespace, "stray")
      const listed = yield* Stream.runCollect(service.list!(""))
      assert.deepStrictEqual(listed.map(({ key }) => key), ["a", "z"])
    }))

  it.effect("a record of another version is held until its lease expires, and an operator can break it", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const { inspect, backend: service, tryAcquire } = yield* backend({ endpoints, namespace })
      yield* put(namespace, "{\"v\":2,\"holder\":\"x\"}", yield* grant)
      const ownerId = holderOf(yield* tryAcquire("a")) ?? ""
      assert.match(ownerId, /^other-version:\d+$/)
      assert.isAbove(Duration.toSeconds(Option.getOrThrow((yield* inspect())[0]!.remaining)), 300)
      const request = { key: "k", now: true, budget }
      assert.strictEqual(yield* service.break!({ ...request, ownerId: "x" }), "NotHeld")
      assert.strictEqual(yield* service.break!({ ...request, ownerId }), "Broken")
      granted(yield* tryAcquire("b"))
    }))
})

describe.skipIf(!installed)("a request to etcd without an answer", () => {
  it.live("an unanswered attempt times out, and the same owner id gets the lock when the network is back", () =>
    Effect.gen(function*() {
      const proxy = yield* faultProxy(server!.port)
      const namespace = fresh()
      const a = yield* backend({ endpoints: [`http://127.0.0.1:${proxy.port}`], namespace })
      yield* a.inspect()
      yield* proxy.set({ loseReplies: true })
      const error = yield* Effect.flip(a.tryAcquire("a", { budget: 600 }))
      assert.strictEqual(reasonOf(error), "TimedOut")
      yield* proxy.heal
      const grant = yield* a.acquire("a")
      const [key, ...more] = yield* keysUnder(url, `effect-lock/${namespace}/locks/`)
      assert.deepStrictEqual([key?.revision, more.length], [grant.handle, 0])
    }))

  it.effect("an unanswered request moves to the next endpoint within the call, and later ones stay there", () =>
    Effect.gen(function*() {
      const proxy = yield* faultProxy(server!.port)
      const members = [`http://127.0.0.1:${proxy.port}`, url]
      const a = yield* backend({ endpoints: members, namespace: fresh() })
      yield* proxy.blackHole
      const attempt = yield* Effect.forkChild(a.tryAcquire("a"))
      yield* until("the first request", Effect.sync(proxy.sent), (bytes) => bytes > 0)
      yield* TestClock.adjust(maxRequestTimeout)
      const { handle } = granted(yield* Fiber.join(attempt))
      assert.deepStrictEqual(a.sent(), ["lease/grant", "lease/grant", "kv/txn"])
      const sent = proxy.sent()
      assert.strictEqual((yield* a.renew("a", handle))._tag, "Renewed")
      assert.strictEqual(proxy.sent(), sent)
    }))

  it.effect("a request on a broken connection is sent again, and fails at once if every endpoint refuses", () =>
    Effect.gen(function*() {
      const proxy = yield* faultProxy(server!.port)
      const a = yield* backend({ endpoints: [`http://127.0.0.1:${proxy.port}`], namespace: fresh() })
      const { handle } = yield* a.acquire("a")
      yield* proxy.reset
      // A grant takes two connections at once, and a request is sent twice: it may meet both of them broken.
      assert.strictEqual((yield* Effect.retry(a.renew("a", handle), { times: 1 }))._tag, "Renewed")
      yield* proxy.refuse
      a.sent()
      const error = yield* Effect.flip(a.renew("a", handle))
      assert.strictEqual(reasonOf(error), "Unreachable")
      // The request may find the old connection reset or the port already closed.
      assert.match(error.message, /ECONNREFUSED|ECONNRESET/)
      assert.lengthOf(a.sent(), 2)
    }))

  it.effect("the release leaves a tombstone after an unanswered attempt, so that it can't take the lock later", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      let lost: Effect.Effect<unknown> = Effect.void
      // The first grant and the first transaction are held back, and sent after the release.
      const holdBack: Intercept = (path, body, send) => {
        if (path !== "lease/grant" && path !== "kv/txn") return send
        if (observed.has(path)) return send
        observed.add(path)
        lost = Effect.andThen(lost, sendToEtcd(url, path, body))
        return unanswered
      }
      const observed = new Set<string>()
      const a = yield* backend({ endpoints, namespace }, holdBack)
      const { handle } = yield* a.acquire("a", { budget: "5 seconds" })
      assert.strictEqual(yield* a.release("a", handle), "Released")
      yield* lost
      const remainingKeys = yield* keysUnder(url, `effect-lock/${namespace}/`)
      assert.deepStrictEqual(remainingKeys.map(({ key }) => key.replace(/\d+$/, "")), [
        `effect-lock/${namespace}/dead/`
      ])
      const { TTL } = yield* sendToEtcd(url, "lease/timetolive", { ID: remainingKeys[0]?.lease })
      assert.isAbove(Number(TTL), 60)
    }))

  it.effect("the release leaves no tombstone if every attempt was answered", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const { handle } = yield* a.acquire("a")
      yield* a.release("a", handle)
      assert.deepStrictEqual(yield* keysUnder(url, `effect-lock/${namespace}/`), [])
    }))

  it.effect("a refused caller that does not wait leaves a tombstone after an unanswered attempt", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      let lost = 0
      const b = yield* backend(
        { endpoints, namespace },
        (path, _body, send) => path === "kv/txn" && lost++ === 0 ? unanswered : send
      )
      const { handle } = yield* a.acquire("a")
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* a.release("a", handle)
      const remainingKeys = yield* keysUnder(url, `effect-lock/${namespace}/`)
      assert.deepStrictEqual(
        remainingKeys.map(({ key }) => key.replace(/\d+$/, "")),
        [`effect-lock/${namespace}/dead/`]
      )
    }))

  it.effect("a release or a break is reported as done if its first answer was lost", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      let revocations = 0
      const a = yield* backend(
        { endpoints, namespace },
        (path, _body, send) => path === "lease/revoke" && revocations-- === 1 ? Effect.andThen(send, unanswered) : send
      )
      const other = yield* backend({ endpoints, namespace })

      const own = yield* a.acquire("own")
      revocations = 1
      assert.strictEqual(yield* a.release("own", own.handle), "Released")

      const inherited = yield* other.acquire("inherited")
      revocations = 1
      assert.strictEqual(yield* a.release("inherited", inherited.handle), "Released")

      yield* other.acquire("broken")
      revocations = 1
      assert.strictEqual(yield* a.backend.break!({ key: "k", ownerId: "broken", now: true, budget }), "Broken")
    }))

  it.effect("a refusal stays a refusal if only the clean-up gets no answer", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const b = yield* backend(
        { endpoints, namespace },
        (path, _body, send) => path === "lease/revoke" ? unanswered : send
      )
      yield* a.acquire("a")
      assert.strictEqual(holderOf(yield* b.tryAcquire("b", { budget: 3000 })), "a")
    }))
})

describe.skipIf(!installed)("a renewal in etcd", () => {
  it.effect("a renewal is repeated if the keep-alive and the read of the key come from different leaders", () =>
    Effect.gen(function*() {
      let stale = 1
      const a = yield* backend(
        { endpoints, namespace: fresh() },
        (path, _body, send) =>
          path === "lease/keepalive" && stale-- > 0
            ? Effect.flatMap(
              send,
              (response) =>
                Effect.map(response.text, (text) => answer(text.replace(/"raft_term":"\d+"/, "\"raft_term\":\"1\"")))
            )
            : send
      )
      const { handle } = yield* a.acquire("a")
      a.sent()
      assert.strictEqual((yield* a.renew("a", handle))._tag, "Renewed")
      assert.deepStrictEqual(a.sent(), ["lease/keepalive", "kv/range", "lease/keepalive", "kv/range"])
      stale = Infinity
      assert.strictEqual(reasonOf(yield* Effect.flip(a.renew("a", handle))), "Unreachable")
    }))

  it.effect("a renewal returns Lost if the key is gone, although the etcd lease is alive", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const { handle } = yield* a.acquire("a")
      yield* sendToEtcd(url, "kv/deleterange", { key: base64(`effect-lock/${namespace}/locks/k`) })
      assert.deepStrictEqual(yield* a.renew("a", handle), { _tag: "Lost", reason: "Gone" })
      const b = yield* backend({ endpoints, namespace })
      yield* b.acquire("b")
      assert.deepStrictEqual(yield* a.renew("a", handle), { _tag: "Lost", reason: "Taken" })
    }))
})

describe.skipIf(!installed)("a waiter on etcd", () => {
  const watching = (intercept: (watches: number) => Effect.Effect<unknown>) =>
    Effect.gen(function*() {
      const namespace = fresh()
      let watches = 0
      const a = yield* backend({ endpoints, namespace })
      const b = yield* backend(
        { endpoints, namespace },
        (path, _body, send) =>
          path === "watch" ? Effect.andThen(Effect.suspend(() => intercept(++watches)), send) : send
      )
      const { handle } = yield* a.acquire("a")
      yield* b.tryAcquire("b", { willWait: true })
      const wakeUp = yield* Effect.forkChild(b.backend.awaitTurn!({ key: "k", ownerId: "b" }), immediately)
      return {
        a,
        b,
        wakeUp,
        handle,
        watches: Effect.sync(() => watches)
      }
    })

  it.effect("a waiter is woken although the revisions that it watches from were compacted", () =>
    Effect.gen(function*() {
      const compact = Effect.gen(function*() {
        for (let round = 0; round < 3; round++) yield* sendToEtcd(url, "kv/put", { key: base64("noise"), value: "" })
        const { header } = yield* sendToEtcd(url, "kv/range", { key: base64("noise") })
        yield* sendToEtcd(url, "kv/compaction", { revision: header.revision, physical: true })
      })
      const { a, handle, wakeUp, watches } = yield* watching((watch) => watch === 1 ? compact : Effect.void)
      yield* until("a second watch", watches, (count) => count === 2)
      yield* a.release("a", handle)
      yield* Fiber.join(wakeUp)
    }))

  it.effect("an attempt whose own grant vanishes takes the free lock again, and does not report it as held", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      let afterTransaction: Effect.Effect<unknown> = Effect.void
      const a = yield* backend(
        { endpoints, namespace },
        (path, _body, send) => path === "kv/txn" ? Effect.tap(send, () => afterTransaction) : send
      )
      // The attempt is repeated, as after a lost reply. It finds its own grant, which then expires.
      yield* a.acquire("a")
      const [lock] = yield* keysUnder(url, `effect-lock/${namespace}/locks/`)
      afterTransaction = sendToEtcd(url, "lease/revoke", { ID: lock!.lease })
      assert.notStrictEqual((yield* a.acquire("a")).handle, lock!.revision)
    }))

  it.effect("a waiter is woken by a release between its read and its watch", () =>
    Effect.gen(function*() {
      let release: Effect.Effect<unknown> = Effect.void
      const ready = Effect.suspend(() => release)
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const b = yield* backend(
        { endpoints, namespace },
        (path, _body, send) => path === "watch" ? Effect.andThen(ready, send) : send
      )
      const { handle } = yield* a.acquire("a")
      release = Effect.orDie(a.release("a", handle))
      yield* b.backend.awaitTurn!({ key: "k", ownerId: "b" })
    }))

  it.effect("awaitTurn fails when its watch breaks, and leaves no connection when it is interrupted or woken", () =>
    Effect.gen(function*() {
      const proxy = yield* faultProxy(server!.port)
      const namespace = fresh()
      const a = yield* backend({ endpoints, namespace })
      const b = yield* backend({ endpoints: [`http://127.0.0.1:${proxy.port}`], namespace })
      const { handle } = yield* a.acquire("a")
      const wait = b.backend.awaitTurn!({ key: "k", ownerId: "b" })
      const open = Effect.sync(proxy.connections)

      const broken = yield* Effect.forkChild(Effect.flip(wait), immediately)
      // One connection is kept for requests, one carries the watch.
      yield* until("a watch", Effect.sync(() => b.paths.includes("watch")), (is) => is)
      // It may still be connecting.
      const reset = Effect.andThen(proxy.reset, Effect.sync(() => broken.pollUnsafe() !== undefined))
      yield* until("its end", reset, (hasEnded) => hasEnded)
      assert.strictEqual(reasonOf(yield* Fiber.join(broken)), "Unreachable")

      const quitting = yield* Effect.forkChild(
        Effect.forEach([1, 2, 3, 4], () => wait, { concurrency: 4 }),
        immediately
      )
      yield* until("four watches", open, (count) => count >= 4)
      b.sent()
      yield* Fiber.interrupt(quitting)
      yield* until("at most idle connections", Effect.orDie(Effect.andThen(b.inspect(), open)), (count) => count <= 4)
      const before = yield* open
      const wakeUp = yield* Effect.forkChild(wait, immediately)
      yield* until("another watch", Effect.sync(() => b.paths.includes("watch")), (is) => is)
      yield* a.release("a", handle)
      yield* Fiber.join(wakeUp)
      yield* until("no more connections than before", open, (count) => count <= before)
    }))
})

describe.skipIf(!installed)("callers of etcd that are interrupted", () => {
  it.live("interrupting an acquisition at any point leaves no lock, and no lease except those of tombstones", () =>
    Effect.gen(function*() {
      const namespace = fresh()
      const { backend: service } = yield* backend({ endpoints, namespace })
      const before = new Set(yield* leases(url))
      const positions = Array.from({ length: 60 }, (_, index) => index)
      yield* Effect.forEach(positions, (position) =>
        Effect.gen(function*() {
          const caller = yield* Effect.forkChild(
            Effect.scoped(withLock(`k${position % 20}`, { ttl: "10 minutes", operationTimeout: "1 minute" })).pipe(
              Effect.provideService(LockBackend, service)
            ),
            immediately
          )
          yield* Effect.sleep(position / 10)
          yield* Fiber.interrupt(caller)
        }), { concurrency: 6, discard: true })
      yield* until("no locks", keysUnder(url, `effect-lock/${namespace}/locks/`), (keys) => keys.length === 0)
      const tombstones = Effect.map(
        keysUnder(url, `effect-lock/${namespace}/dead/`),
        (keys) => keys.map(({ lease }) => lease)
      )
      yield* until(
        "no leases",
        Effect.gen(function*() {
          const dead = new Set(yield* tombstones)
          return (yield* leases(url)).filter((id) => !before.has(id) && !dead.has(id))
        }),
        (remainingKeys) => remainingKeys.length === 0
      )
    }))
})

describe("a server that is not the expected etcd", () => {
  it.effect("a server without a gateway is Misconfigured, one that is down Unreachable, and unknown answers Protocol", () =>
    Effect.gen(function*() {
      const cases = [
        [404, "404 page not found", "Misconfigured"],
        [502, "<html>bad gateway</html>", "Unreachable"],
        [429, "slow down", "Throttled"],
        [403, "<html>forbidden</html>", "Unauthorized"],
        [200, "hello", "Protocol"],
        [200, "{}", "Protocol"],
        [
          500,
          "{\"error\":\"x\",\"message\":\"etcdserver: mvcc: database space exceeded\",\"code\":8}",
          "Misconfigured"
        ],
        [503, "{\"code\":14,\"message\":\"etcdserver: no leader\",\"details\":[]}", "Unreachable"],
        [429, "{\"code\":8,\"message\":\"etcdserver: too many requests\"}", "Throttled"],
        [500, "{\"code\":15,\"message\":\"etcdserver: corrupt cluster\"}", "Protocol"],
        [501, "{\"code\":12,\"message\":\"unknown service\"}", "Misconfigured"]
      ] as const
      for (const [status, text, reason] of cases) {
        const { url } = yield* fixedAnswerServer(status, text)
        const { tryAcquire } = yield* backend({ endpoints: [url] })
        const error = yield* Effect.flip(tryAcquire("a"))
        assert.strictEqual(reasonOf(error), reason, `${status} ${text}: ${error.message}`)
      }
      const { tryAcquire } = yield* backend({ endpoints: [`http://127.0.0.1:${yield* closedPort}`] })
      assert.strictEqual(reasonOf(yield* Effect.flip(tryAcquire("a"))), "Unreachable")
    }))

  it.live.skipIf(!installed)(
    "a member of another cluster among the endpoints causes Misconfigured",
    () =>
      Effect.gen(function*() {
        const other = yield* etcdServer()
        const proxy = yield* faultProxy(server!.port)
        const a = yield* backend({ endpoints: [`http://127.0.0.1:${proxy.port}`, other.url], namespace: fresh() })
        const { handle } = yield* a.acquire("a")
        yield* proxy.refuse
        const error = yield* Effect.flip(a.renew("a", handle))
        assert.strictEqual(reasonOf(error), "Misconfigured")
        assert.match(error.message, /endpoints of one cluster/)
      })
  )
})

describe.skipIf(!installed)("the attempt of a woken waiter", () => {
  const inTurn = { willWait: true, takesTurns: true } as const

  /** The release of `one` has woken "waiter" of `two`. */
  const woken = Effect.gen(function*() {
    const namespace = fresh()
    const [one, two] = [yield* backend({ endpoints, namespace }), yield* backend({ endpoints, namespace })]
    const { handle } = yield* one.acquire("owner")
    yield* two.expectRefusal("waiter", inTurn)
    yield* one.release("owner", handle)
    yield* two.awaitTurn("waiter")
    two.sent()
    return { namespace, one, two }
  })

  it.effect("a woken waiter acquires the lock without a read", () =>
    Effect.gen(function*() {
      const { two } = yield* woken
      yield* two.acquire("waiter", inTurn)
      assert.deepStrictEqual(two.sent(), ["lease/keepalive", "kv/txn"])
    }))

  it.effect("a woken waiter does not replace a new holder, and its next attempt only reads", () =>
    Effect.gen(function*() {
      const { one, two } = yield* woken
      yield* one.acquire("next")
      assert.strictEqual(holderOf(yield* two.tryAcquire("waiter", inTurn)), "next")
      two.sent()
      yield* two.expectRefusal("waiter", inTurn)
      assert.lengthOf(two.sent(), 1)
    }))

  it.effect("a woken waiter yields to a new reservation, and only reads after its next wake-up", () =>
    Effect.gen(function*() {
      const { namespace, two } = yield* woken
      const { ID: lease } = yield* sendToEtcd(url, "lease/grant", { TTL: 600 })
      const key = base64(reservationKeyOf(namesOf(namespace), "k"))
      yield* sendToEtcd(url, "kv/put", { key, value: base64("1-0-rival"), lease })
      assert.isTrue((yield* two.expectRefusal("waiter", inTurn)).yielded)
      yield* Effect.all([two.awaitTurn("waiter"), TestClock.adjust(50)], { concurrency: 2 })
      two.sent()
      yield* two.expectRefusal("waiter", inTurn)
      assert.lengthOf(two.sent(), 1)
    }))
})
