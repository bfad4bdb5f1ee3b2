/**
 * Users, roles and TLS, on a real etcd with authentication enabled. Tests that count requests run on the test clock,
 * so that a slow request is not sent again.
 */
import { assert, describe, it } from "@effect/vitest"
import { Cause, Effect, Exit, Fiber, Layer, Logger, Redacted, References, Scope, Stream, Tracer } from "effect"
import { Lock, LockBackend, type LockBackendError, withLock } from "effect-lock"
import * as Etcd from "effect-lock/layers/Etcd"
import { HttpBody, HttpClientRequest } from "effect/http"
import { execFileSync } from "node:child_process"
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { inspect } from "node:util"
import { afterAll } from "vitest"
import { exchange } from "../../../src/backends/support/http/httpExchange.ts"
import * as NodeClient from "../../../src/backends/support/http/nodeClient.ts"
import {
  answer,
  backend,
  base64,
  budget,
  type Intercept,
  keysUnder,
  sendToEtcd
} from "../../support/backends/etcdLocks.ts"
import { granted } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { type EtcdServer, etcdServer, etcdServerWithTls, type TlsFiles } from "../../support/servers/EtcdServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

const installed = isInstalled("etcd")
const scope = Scope.makeUnsafe()
afterAll(() => Effect.runPromise(Scope.close(scope, Exit.void)))

const password = "canary-of-a-password"

/** A user for each role of these tests, all with the same password. */
const setUp = ({ url }: EtcdServer) =>
  Effect.gen(function*() {
    const prefix = (text: string) => ({ key: base64(text), range_end: base64(text.replace(/\/$/, "0")) })
    const roles = {
      locks: [{ permType: "READWRITE", ...prefix("effect-lock/billing/") }],
      reader: [{ permType: "READ", ...prefix("effect-lock/billing/") }],
      writer: [{ permType: "WRITE", ...prefix("effect-lock/billing/") }],
      half: [{ permType: "READWRITE", ...prefix("effect-lock/billing/locks/") }],
      other: [{ permType: "READWRITE", ...prefix("effect-lock/billings/") }],
      nobody: []
    }
    for (const [role, permissions] of Object.entries(roles)) {
      yield* sendToEtcd(url, "auth/user/add", { name: role, password })
      yield* sendToEtcd(url, "auth/role/add", { name: role })
      for (const perm of permissions) yield* sendToEtcd(url, "auth/role/grant", { name: role, perm })
      yield* sendToEtcd(url, "auth/user/grant", { user: role, role })
    }
    yield* sendToEtcd(url, "auth/user/add", { name: "root", password })
    yield* sendToEtcd(url, "auth/user/grant", { user: "root", role: "root" })
    yield* sendToEtcd(url, "auth/enable", {})
  })

const server: EtcdServer | undefined = installed
  ? await Effect.runPromise(
    Scope.provide(Effect.tap(etcdServer("--bcrypt-cost", "4", "--auth-token-ttl", "300"), setUp), scope)
  )
  : undefined
const url = server?.url ?? ""
const endpoints = [url]
const authOf = (user: string, secret = password) => ({ user, password: Redacted.make(secret) })
const as = (user: string, intercept?: Intercept) =>
  backend({ endpoints, auth: authOf(user), namespace: "billing" }, intercept)

const rootToken = Effect.map(
  sendToEtcd(url, "auth/authenticate", { name: "root", password }),
  ({ token }): string => token
)

const unauthorized = (self: Effect.Effect<unknown, LockBackendError>) =>
  Effect.map(Effect.flip(self), (error) => {
    assert.strictEqual(error.reason._tag, "Unauthorized", error.message)
    return error.message
  })

let names = 0
const fresh = () => `k${++names}`

describe.skipIf(!installed)("a user of etcd", () => {
  it.effect("a user with readwrite on the namespace's prefix can run every operation", () =>
    Effect.gen(function*() {
      const { backend: service, inspect, paths, release, renew, tryAcquire } = yield* as("locks")
      const key = fresh()
      const { handle } = granted(yield* tryAcquire("a", { key }))
      yield* renew("a", handle, { key })
      assert.strictEqual((yield* renew("a", handle, { key, ttl: 900_000 }))._tag, "Renewed")
      assert.strictEqual((yield* inspect({ key }))[0]?.ownerId, "a")
      assert.lengthOf(yield* Stream.runCollect(service.list!(key)), 1)
      yield* tryAcquire("b", { key, willWait: true })
      const wakeUp = yield* Effect.forkChild(service.awaitTurn!({ key, ownerId: "b" }), immediately)
      assert.strictEqual(yield* release("a", handle, { key }), "Released")
      yield* Fiber.join(wakeUp)
      granted(yield* tryAcquire("b", { key, willWait: true }))
      const request = { key, ownerId: "b", now: true, budget }
      assert.strictEqual(yield* service.break!(request), "Broken")
      yield* release("b", undefined, { key, unanswered: true })
      assert.strictEqual((yield* tryAcquire("b", { key }))._tag, "Held")
      assert.lengthOf(paths.filter((path) => path === "auth/authenticate"), 1)
    }))

  for (const user of ["reader", "writer", "half", "other", "nobody"]) {
    it.live(`a user with the role "${user}" gets Unauthorized, and takes no lock`, () =>
      Effect.gen(function*() {
        const key = fresh()
        const { tryAcquire } = yield* as(user)
        const message = yield* unauthorized(tryAcquire("a", { key }))
        assert.match(message, /readwrite on the namespace's key prefix/)
        assert.deepStrictEqual(yield* keysUnder(url, `effect-lock/billing/locks/${key}`, yield* rootToken), [])
      }))
  }

  it.live("a read-only user sees the holder, and can neither break nor release its lock", () =>
    Effect.gen(function*() {
      const key = fresh()
      const { release, tryAcquire } = yield* as("locks")
      const reader = yield* as("reader")
      const { handle } = granted(yield* tryAcquire("a", { key }))
      assert.strictEqual((yield* reader.inspect({ key }))[0]?.ownerId, "a")
      yield* unauthorized(reader.backend.break!({ key, ownerId: "a", now: true, budget }))
      yield* unauthorized(reader.release("a", handle, { key }))
      assert.strictEqual(yield* release("a", handle, { key }), "Released")
    }))

  it.effect("a user without read access gets Unauthorized from inspect, list and awaitTurn", () =>
    Effect.gen(function*() {
      const { backend: service, inspect } = yield* as("other")
      yield* unauthorized(inspect())
      yield* unauthorized(Stream.runDrain(service.list!("")))
      yield* unauthorized(service.awaitTurn!({ key: "k", ownerId: "a" }))
    }))

  it.live("a wrong password, an unknown user and no user cause Unauthorized", () =>
    Effect.gen(function*() {
      for (const auth of [authOf("locks", "canary-wrong"), authOf("unknown")]) {
        const { tryAcquire } = yield* backend({ endpoints, auth })
        const message = yield* unauthorized(tryAcquire("a"))
        assert.match(message, /check auth\.user and auth\.password/)
        assert.notMatch(message, /canary/)
      }
      const { tryAcquire } = yield* backend({ endpoints })
      assert.match(yield* unauthorized(tryAcquire("a")), /pass auth/)
    }))

  it.live("the option auth causes Misconfigured on an etcd without authentication", () =>
    Effect.gen(function*() {
      const open = yield* etcdServer()
      const { tryAcquire } = yield* backend({ endpoints: [open.url], auth: authOf("locks") })
      const error = yield* Effect.flip(tryAcquire("a"))
      assert.strictEqual(error.reason._tag, "Misconfigured")
      assert.match(error.message, /leave out auth/)
    }))
})

describe.skipIf(!installed)("a login to etcd", () => {
  // Setting the password, even to the same value, ends all logins of the user.
  const endLogins = (user: string) =>
    Effect.flatMap(rootToken, (token) => sendToEtcd(url, "auth/user/changepw", { name: user, password }, token))

  it.effect("the layer logs in again within the request that finds its login expired", () =>
    Effect.gen(function*() {
      const key = fresh()
      const { release, renew, sent, tryAcquire } = yield* as("locks")
      const { handle } = granted(yield* tryAcquire("a", { key }))
      assert.deepStrictEqual(sent(), ["auth/authenticate", "lease/grant", "kv/txn"])
      yield* endLogins("locks")
      assert.strictEqual((yield* renew("a", handle, { key }))._tag, "Renewed")
      const login = sent().filter((path) => path === "auth/authenticate")
      assert.lengthOf(login, 1)
      yield* endLogins("locks")
      assert.strictEqual(yield* release("a", handle, { key }), "Released")
      assert.deepStrictEqual(sent(), ["lease/revoke", "auth/authenticate", "lease/revoke"])
    }))

  it.live("a login that worked before is retryable while its password is replaced or new tokens are refused", () =>
    Effect.gen(function*() {
      const key = fresh()
      const change = (to: string) =>
        Effect.flatMap(
          rootToken,
          (token) => sendToEtcd(url, "auth/user/changepw", { name: "locks", password: to }, token)
        )
      let [current, isChanging] = [password, false]
      const auth = {
        user: "locks",
        get password() {
          return Redacted.make(current)
        }
      }
      const { inspect } = yield* backend(
        { endpoints, auth, namespace: "billing" },
        (path, _body, send) => isChanging && path === "kv/range" ? Effect.andThen(change(current), send) : send
      )
      const isRetried = Effect.map(Effect.flip(inspect({ key })), ({ isRetryable }) => isRetryable)
      yield* inspect({ key })
      yield* Effect.acquireRelease(change("next"), () => change(password))
      assert.isTrue(yield* isRetried)
      current = "next"
      yield* inspect({ key })
      isChanging = true
      assert.isTrue(yield* isRetried)
    }))

  it.effect("a password getter that throws fails only logins, and is retryable once a login has worked", () =>
    Effect.gen(function*() {
      const key = fresh()
      const exception = new Error("the file is being replaced")
      let throws = false
      const auth = {
        user: "locks",
        get password() {
          if (throws) throw exception
          return Redacted.make(password)
        }
      }
      const open = backend({ endpoints, auth, namespace: "billing" })
      const [used, unused] = [yield* open, yield* open]
      const { handle } = granted(yield* used.tryAcquire("a", { key }))
      throws = true
      assert.strictEqual((yield* used.renew("a", handle, { key }))._tag, "Renewed")
      yield* endLogins("locks")
      const { isRetryable, message, outcome, reason } = yield* Effect.flip(used.tryAcquire("b", { key: fresh() }))
      assert.deepStrictEqual([reason._tag, isRetryable, outcome], ["Unauthorized", true, "none"])
      assert.include(message, "the option auth could not be read: \"Error: the file is being replaced\"")
      assert.strictEqual(reason.cause, exception)
      assert.isFalse((yield* Effect.flip(unused.inspect({ key }))).isRetryable)
      throws = false
      assert.strictEqual(yield* used.release("a", handle, { key }), "Released")
    }))

  it.effect("concurrent requests share one login, also when it is repeated", () =>
    Effect.gen(function*() {
      const keys = Array.from({ length: 8 }, fresh)
      const { sent, tryAcquire } = yield* as("locks")
      const all = (owner: string) =>
        Effect.forEach(keys, (key) => tryAcquire(`${owner}-${key}`, { key }), { concurrency: "unbounded" })
      for (const reply of yield* all("a")) granted(reply)
      assert.lengthOf(sent().filter((path) => path === "auth/authenticate"), 1)
      yield* endLogins("locks")
      yield* all("b")
      assert.lengthOf(sent().filter((path) => path === "auth/authenticate"), 1)
    }))

  it.effect("a waiter whose login has expired is still woken", () =>
    Effect.gen(function*() {
      const key = fresh()
      const a = yield* as("locks")
      const b = yield* as("locks")
      const { handle } = yield* a.acquire("a", { key })
      yield* b.inspect({ key })
      yield* endLogins("locks")
      const wakeUp = yield* Effect.forkChild(b.backend.awaitTurn!({ key, ownerId: "b" }), immediately)
      yield* a.release("a", handle, { key })
      yield* Fiber.join(wakeUp)
    }))

  it.effect("a waiter whose login expires between its read and its watch logs in and watches again", () =>
    Effect.gen(function*() {
      const key = fresh()
      const a = yield* as("locks")
      let watches = 0
      const b = yield* as(
        "locks",
        (path, _body, send) =>
          path === "watch"
            ? Effect.andThen(Effect.suspend(() => ++watches === 1 ? endLogins("locks") : Effect.void), send)
            : send
      )
      const { handle } = yield* a.acquire("a", { key })
      const wakeUp = yield* Effect.forkChild(b.backend.awaitTurn!({ key, ownerId: "b" }), immediately)
      yield* until("a second watch", Effect.sync(() => watches), (count) => count === 2)
      yield* a.release("a", handle, { key })
      yield* Fiber.join(wakeUp)
    }))

  it.live("a holder keeps its lease when a restart of the member ends its login", () =>
    Effect.gen(function*() {
      const key = fresh()
      const { renew, tryAcquire } = yield* as("locks")
      const { handle } = granted(yield* tryAcquire("a", { key }))
      yield* server!.stop
      yield* server!.start
      assert.strictEqual((yield* renew("a", handle, { key }))._tag, "Renewed")
    }))

  it.live("errors, logs and spans never show the password or the token", () =>
    Effect.gen(function*() {
      const messages: Array<string> = []
      const secrets = [password]
      const spans: Array<Tracer.NativeSpan> = []
      const say = (exit: Exit.Exit<unknown, unknown>) => {
        if (Exit.isSuccess(exit)) return
        for (const reason of exit.cause.reasons) messages.push(JSON.stringify(reason), inspect(reason, { depth: 8 }))
        messages.push(Cause.pretty(exit.cause), String(exit))
      }
      const tracer = Tracer.make({
        span: (options) => {
          const span = new Tracer.NativeSpan(options)
          spans.push(span)
          return span
        }
      })
      const logger = Logger.make((entry) =>
        void messages.push(inspect(entry.message, { depth: 8 }), Cause.pretty(entry.cause))
      )
      let broken = ""
      const { backend: service } = yield* backend(
        { endpoints, auth: authOf("locks"), namespace: "billing" },
        (path, _, send) =>
          path === broken
            ? Effect.succeed(answer("no etcd", 200))
            : path === "auth/authenticate"
            ? Effect.flatMap(send, (response) =>
              Effect.map(response.text, (text) => {
                secrets.push(JSON.parse(text).token)
                return answer(text)
              }))
            : send
      )
      const use = Effect.scoped(withLock(fresh(), { ttl: "10 minutes", outageBudget: 0 }))
      const others = [
        backend({ endpoints: [`http://127.0.0.1:${yield* closedPort}`], auth: authOf("locks") }),
        backend({ endpoints, auth: authOf("locks", "canary-wrong") }),
        backend({ endpoints, auth: authOf("nobody") })
      ]
      yield* Effect.gen(function*() {
        for (broken of ["", "kv/txn", "lease/revoke", "auth/authenticate"]) {
          yield* endLogins("locks")
          say(yield* Effect.exit(Effect.provideService(use, LockBackend, service)))
        }
        for (const other of others) {
          const { backend: service } = yield* other
          say(yield* Effect.exit(Effect.provideService(use, LockBackend, service)))
        }
      }).pipe(
        Effect.provideService(Tracer.Tracer, tracer),
        Effect.provide(Logger.layer([logger])),
        Effect.provideService(References.MinimumLogLevel, "All")
      )
      const text = messages.map((each) => `${inspect(each, { depth: 12 })} ${String(each)}`).join("\n")
      assert.match(text, /Lock\.wait/)
      assert.match(text, /Unauthorized/)
      assert.isAbove(secrets.length, 1)
      for (const secret of [...secrets, "canary"]) assert.notInclude(text, secret)
    }))
})

const openssl = isInstalled("openssl")

describe.skipIf(!installed || !openssl)(`etcd behind TLS${openssl ? "" : " (openssl is not installed)"}`, () => {
  const certificates: Effect.Effect<TlsFiles & { readonly nameless: Etcd.Tls }, never, Scope.Scope> = Effect.gen(
    function*() {
      const folder = yield* Effect.acquireRelease(
        Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-tls-"))),
        (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
      )
      const at = (name: string) => path.join(folder, name)
      const run = (...args: ReadonlyArray<string>) => execFileSync("openssl", args, { stdio: "pipe" })
      const curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
      run("req", "-x509", ...curve, "-subj", "/CN=ca", "-days", "2", "-keyout", at("ca.key"), "-out", at("ca.crt"))
      writeFileSync(at("ext"), "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n")
      for (const [name, subject] of [["server", "CN=server"], ["client", "CN=client"], ["nameless", "O=locks"]]) {
        run("req", ...curve, "-subj", `/${subject}`, "-keyout", at(`${name}.key`), "-out", at(`${name}.csr`))
        const signer = ["-CA", at("ca.crt"), "-CAkey", at("ca.key"), "-CAcreateserial", "-days", "2"]
        run("x509", "-req", "-in", at(`${name}.csr`), ...signer, "-extfile", at("ext"), "-out", at(`${name}.crt`))
      }
      const read = (name: string) => readFileSync(at(name), "utf8")
      return {
        args: [
          "--cert-file",
          at("server.crt"),
          "--key-file",
          at("server.key"),
          "--trusted-ca-file",
          at("ca.crt"),
          "--client-cert-auth"
        ],
        client: { ca: read("ca.crt"), cert: read("client.crt"), key: read("client.key") },
        nameless: { cert: read("nameless.crt"), key: Redacted.make(read("nameless.key")) }
      }
    }
  )

  it.live("layerNode connects with a private CA and a client certificate, and fails without either", () =>
    Effect.gen(function*() {
      const files = yield* certificates
      const { url } = yield* etcdServerWithTls(files)
      const { ca, cert, key } = files.client
      const held = (tls: Etcd.Tls, auth?: Etcd.Auth) =>
        Lock.inspect("k").pipe(
          // A login takes etcd long on a busy machine.
          Lock.guard("k", {
            ttl: "5 minutes",
            operationTimeout: "1 minute",
            outageBudget: auth === undefined ? 0 : "30 seconds"
          }),
          Effect.provide(Etcd.layerNode({ endpoints: [url], tls, auth })),
          Effect.exit
        )
      const all = { ca, cert, key: Redacted.make(key) }
      const exit = yield* held(all)
      assert(Exit.isSuccess(exit), String(exit))
      assert.lengthOf(exit.value, 1)
      for (
        const [tls, complaint] of [
          [{ cert, key: Redacted.make(key) }, /not trusted here/],
          [{ ca }, /requires a client certificate/]
        ] as const
      ) {
        const error = Exit.findErrorOption(yield* held(tls))
        assert(error._tag === "Some" && error.value._tag === "LockBackendError")
        assert.strictEqual(error.value.reason._tag, "Unreachable")
        assert.match(error.value.message, complaint)
        assert.notInclude(inspect(error.value, { depth: 8 }), "PRIVATE KEY")
      }
      // With authentication, the client certificate must have no CommonName.
      const { client } = yield* NodeClient.make(() => files.client)
      const name = "root"
      for (
        const [path, body] of [
          ["auth/user/add", { name, password }],
          ["auth/user/grant", { user: name, role: name }],
          ["auth/enable", {}]
        ] as const
      ) {
        const request = HttpClientRequest.post(`${url}/v3/${path}`, { body: HttpBody.text(JSON.stringify(body)) })
        assert.strictEqual((yield* exchange(client, request, budget)).status, 200, path)
      }
      const auth = { user: name, password: Redacted.make(password) }
      const named = Exit.findErrorOption(yield* held(all, auth))
      assert(named._tag === "Some" && named.value._tag === "LockBackendError")
      assert.match(named.value.message, /Misconfigured: .*certificate that has a CommonName/)
      const nameless = yield* held({ ca, ...files.nameless }, auth)
      assert.isTrue(Exit.isSuccess(nameless), String(nameless))
    }))

  it.live("layerNode also works without TLS", () =>
    Effect.gen(function*() {
      const open = yield* etcdServer()
      const layer = Etcd.layerNode({ endpoints: [open.url] })
      assert.lengthOf(yield* Lock.inspect("k").pipe(Lock.guard("k"), Effect.provide(Layer.fresh(layer))), 1)
    }))
})
