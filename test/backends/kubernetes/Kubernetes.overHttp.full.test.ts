import { NodeHttpClient } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import {
  Cause,
  ConfigProvider,
  Duration,
  Effect,
  Exit,
  Fiber,
  Layer,
  Logger,
  Redacted,
  References,
  type Scope,
  Tracer
} from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import { BackendLaws } from "effect-lock/testing"
import { FetchHttpClient, type HttpClient } from "effect/http"
import { randomBytes } from "node:crypto"
import { mkdtempSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { rootCertificates } from "node:tls"
import { inspect as inspectValue } from "node:util"
import * as Kubernetes from "../../../src/layers/Kubernetes.ts"
import { operations } from "../../support/backends/kubernetesLocks.ts"
import { immediately } from "../../support/immediately.ts"
import { faultProxy } from "../../support/servers/FaultProxy.ts"
import { hasKubeApiserver, kubeApiserver } from "../../support/servers/KubeApiserver.ts"
import { kubernetesServer } from "../../support/servers/KubernetesServer.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { sized } from "../../support/size.ts"
import { testLaws } from "../../support/testLaws.ts"
import { until } from "../../support/until.ts"

const makeWith = (client: Layer.Layer<HttpClient.HttpClient>, options: Kubernetes.Options) =>
  Effect.gen(function*() {
    const context = yield* Layer.build(client)
    return yield* Effect.provideContext(Kubernetes.make(options), context)
  })

// The laws that take only round trips. Those that wait for an expiry run on the test clock instead.
const quick = BackendLaws.all.filter(({ id }) =>
  !/^(expiry|fencing\/over-(expiry|idle))|ends-by-ttl|after-expiry|stays-dead|after-a-grant|taken$/.test(id) &&
  !/renewal\/(extends|never-shortens|stale-handle)|replay\/(refreshes|never-takes)|release\/late/.test(id) &&
  !/renewal-or-takeover|lease\/(renewed|unrenewed)|acquire-late|renewal-reply-lost|lost-when-(taken|removed)/.test(id)
)

const environment = (
  server: Effect.Effect<Omit<Kubernetes.Options, "namespace">, never, Scope.Scope>,
  client: Layer.Layer<HttpClient.HttpClient>
) =>
  Effect.gen(function*() {
    const options = yield* server
    const root = randomBytes(6).toString("hex")
    const backend = (namespace: string) => makeWith(client, { ...options, namespace: `${root}${namespace}` })
    return BackendLaws.LawEnvironment.make({
      first: yield* backend(""),
      second: yield* backend(""),
      withNamespace: backend,
      contenders: 8,
      acquisitions: 40,
      positions: 20
    })
  })

const double = Effect.map(kubernetesServer(), ({ url }) => ({ endpoint: url, kubernetesNamespace: "default" }))

await testLaws("Kubernetes keeps the laws over sockets (undici)", environment(double, NodeHttpClient.layerUndici), {
  laws: quick,
  concurrent: true
})
await testLaws(
  "Kubernetes keeps the laws over sockets (fetch)",
  environment(double, FetchHttpClient.layer),
  { laws: quick.filter(({ id }) => /^(waiting|interruption|concurrency)/.test(id)), concurrent: true }
)

const apiServer = oncePerFile(kubeApiserver)
const [undici, fetch] = [
  ["undici", NodeHttpClient.layerUndiciOptions({ allowH2: false })],
  ["fetch", FetchHttpClient.layer]
] as const
const variants = sized(
  {
    whole: [["observed", ...undici], ["observed", ...fetch], ["serverDate", ...undici], ["serverDate", ...fetch]],
    sample: [["serverDate", ...undici]]
  } as const
)
// Absent rather than skipped without the server, because no machine is required to have it.
for (const [expiry, name, client] of hasKubeApiserver ? variants : []) {
  const options = Effect.map(apiServer, ({ token, url }) => ({
    endpoint: url,
    kubernetesNamespace: "default",
    token: Redacted.make(token),
    expiry,
    maxSkew: 0
  }))
  await testLaws(
    `Kubernetes keeps the laws on a real API server (${expiry}, ${name})`,
    Effect.map(environment(options, client), (environment) => ({
      ...environment,
      expirySlack: Duration.seconds(7),
      positions: 10
    })),
    { concurrent: true, laws: sized({ whole: BackendLaws.all, sample: quick }) }
  )
}

const folder = Effect.acquireRelease(
  Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-kubernetes-"))),
  (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
)

const all = ["get", "create", "update", "watch", "list"]

describe("over sockets", () => {
  it.live("an interrupted awaitTurn closes its connection", () =>
    Effect.gen(function*() {
      const server = yield* kubernetesServer()
      const options = { endpoint: server.url, kubernetesNamespace: "default" }
      for (
        const [name, client] of [["undici", NodeHttpClient.layerUndici], ["fetch", FetchHttpClient.layer]] as const
      ) {
        const backend = yield* makeWith(client, options)
        yield* operations(backend).acquire(`owner-${name}`)
        yield* operations(backend).expectRefusal(`waiter-${name}`, { willWait: true })
        const wakeUp = yield* Effect.forkChild(backend.awaitTurn!({ key: "k", ownerId: `waiter-${name}` }), immediately)
        yield* until("a watch", () => server.api.watches === 1)
        yield* Fiber.interrupt(wakeUp)
        yield* until("the end of the watch", () => server.api.watches === 0)
        yield* operations(backend).release(`owner-${name}`)
      }
    }))

  it.live("a server that does not answer causes TimedOut, and the release undoes its late write", () =>
    Effect.gen(function*() {
      const server = yield* kubernetesServer()
      const proxy = yield* faultProxy(server.port)
      const backend = yield* makeWith(NodeHttpClient.layerUndici, {
        endpoint: `http://127.0.0.1:${proxy.port}`,
        kubernetesNamespace: "default"
      })
      yield* proxy.set({ loseReplies: true })
      const error = yield* Effect.flip(backend.tryAcquire({
        key: "k",
        ownerId: "owner",
        ttl: Duration.seconds(10),
        metadata: {},
        willWait: false,
        budget: Duration.millis(600)
      }))
      assert.strictEqual(error.reason._tag, "TimedOut")
      yield* proxy.refuse
      assert.strictEqual((yield* Effect.flip(operations(backend).tryAcquire("owner"))).reason._tag, "Unreachable")
      yield* proxy.heal
      yield* proxy.listen
      yield* operations(backend).release("owner")
      yield* operations(backend).acquire("next")
    }))

  it.live("a holder's lease survives connections that are reset", () =>
    Effect.gen(function*() {
      const server = yield* kubernetesServer()
      const proxy = yield* faultProxy(server.port)
      const backend = yield* makeWith(NodeHttpClient.layerUndici, {
        endpoint: `http://127.0.0.1:${proxy.port}`,
        kubernetesNamespace: "default"
      })
      yield* Effect.gen(function*() {
        const lease = yield* withLock("k", { ttl: "10 minutes", renewEvery: "200 millis", safetyMargin: 0 })
        for (let round = 0; round < 10; round++) {
          yield* Effect.sleep("100 millis")
          yield* proxy.reset
        }
        // Only a renewal that is sent from now on makes the lease last that long.
        const wanted = performance.now() + 600_000
        while (performance.now() + Duration.toMillis(yield* lease.remaining) <= wanted) {
          yield* Effect.andThen(lease.check, Effect.sleep("20 millis"))
        }
      }).pipe(Effect.scoped, Effect.provideService(LockBackend, backend))
      yield* until("the release", () => server.api.leases[0]?.spec.holderIdentity === undefined)
    }))
})

describe("in a cluster", () => {
  it.live("layerInCluster takes the token and the namespace from the pod, and follows a rotated token", () =>
    Effect.gen(function*() {
      const server = yield* kubernetesServer({ namespaces: ["prod"], tokens: new Map([["pod-token", all]]) })
      const directory = yield* folder
      writeFileSync(path.join(directory, "token"), "pod-token\n")
      writeFileSync(path.join(directory, "namespace"), "prod\n")
      const backend = yield* Kubernetes.makeInCluster({ directory, endpoint: server.url })
      const { handle } = yield* operations(backend).acquire("owner")
      assert.strictEqual(server.api.leases[0]?.metadata.namespace, "prod")
      // The kubelet has rotated the token.
      writeFileSync(path.join(directory, "token"), "next-token\n")
      server.api.tokens = new Map([["next-token", all]])
      assert.strictEqual(yield* operations(backend).renewalOutcome("owner", handle), "Renewed")
      assert.strictEqual(yield* operations(backend).release("owner", handle), "Released")
    }))

  it.live("outside a cluster, layerInCluster fails with Misconfigured and names the alternative", () =>
    Effect.gen(function*() {
      const directory = yield* folder
      const nowhere = yield* Effect.flip(Kubernetes.makeInCluster({ directory, endpoint: "http://127.0.0.1:1" }))
      assert.strictEqual(nowhere.reason._tag, "Misconfigured")
      assert.match(
        nowhere.message,
        /layerKubeconfig, or the URL k8s:\/\/NAMESPACE, with the pods' Kubernetes namespace/
      )
      const noAddress = yield* Effect.flip(
        Kubernetes.makeInCluster({ directory }).pipe(
          Effect.provideService(ConfigProvider.ConfigProvider, ConfigProvider.fromUnknown({}))
        )
      )
      assert.match(noAddress.message, /KUBERNETES_SERVICE_HOST/)
    }))

  it.live("layerInCluster accepts an IPv6 address from the environment, and needs the CA for https", () =>
    Effect.gen(function*() {
      const directory = yield* folder
      writeFileSync(path.join(directory, "token"), "pod-token")
      writeFileSync(path.join(directory, "namespace"), "prod")
      const settings = { KUBERNETES_SERVICE_HOST: "fd00::1", KUBERNETES_SERVICE_PORT: "443" }
      const make = Kubernetes.makeInCluster({ directory }).pipe(
        Effect.provideService(ConfigProvider.ConfigProvider, ConfigProvider.fromUnknown(settings))
      )
      assert.match((yield* Effect.flip(make)).message, /ca\.crt/)
      writeFileSync(path.join(directory, "ca.crt"), "")
      assert.strictEqual((yield* make).name, "kubernetes")
    }))
})

const kubeconfig = (folder: string, server: string, user: object, cluster: object = {}) => {
  const file = path.join(folder, `${randomBytes(4).toString("hex")}.yaml`)
  // JSON is YAML.
  writeFileSync(
    file,
    JSON.stringify({
      apiVersion: "v1",
      kind: "Config",
      "current-context": "main",
      clusters: [{ name: "c", cluster: { server, "insecure-skip-tls-verify": true, ...cluster } }],
      users: [{ name: "u", user }],
      contexts: [
        { name: "main", context: { cluster: "c", user: "u", namespace: "prod" } },
        { name: "other", context: { cluster: "c", user: "u" } },
        { name: "broken", context: { cluster: "none", user: "u" } }
      ]
    })
  )
  return file
}

describe("with a kubeconfig", () => {
  it.live("the server, token and namespace come from the kubeconfig's context", () =>
    Effect.gen(function*() {
      const server = yield* kubernetesServer({
        namespaces: ["prod", "default", "mine"],
        tokens: new Map([["t-1", all]])
      })
      const file = kubeconfig(yield* folder, server.url, { token: "t-1" })
      for (
        const [options, namespace] of [
          [{}, "prod"],
          [{ context: "other" }, "default"],
          [{ kubernetesNamespace: "mine" }, "mine"]
        ] as const
      ) {
        const backend = yield* Kubernetes.makeKubeconfig({ path: file, ...options })
        yield* operations(backend).acquire(`owner in ${namespace}`)
        assert.isTrue(server.api.leases.some((lease) => lease.metadata.namespace === namespace), namespace)
      }
      const wrong = kubeconfig(yield* folder, server.url, { token: "t-2" })
      const backend = yield* Kubernetes.makeKubeconfig({ path: wrong })
      assert.strictEqual((yield* Effect.flip(operations(backend).inspect())).reason._tag, "Unauthorized")
    }))

  it.live("the layer runs the kubeconfig's exec plugin to get a token", () =>
    Effect.gen(function*() {
      const server = yield* kubernetesServer({ namespaces: ["prod"], tokens: new Map([["made-1", all]]) })
      const credential = {
        apiVersion: "client.authentication.k8s.io/v1",
        kind: "ExecCredential",
        status: { token: "made-1" }
      }
      const exec = {
        apiVersion: "client.authentication.k8s.io/v1",
        command: process.execPath,
        args: ["-e", `console.log(${JSON.stringify(JSON.stringify(credential))})`],
        interactiveMode: "Never"
      }
      const backend = yield* Kubernetes.makeKubeconfig({ path: kubeconfig(yield* folder, server.url, { exec }) })
      yield* operations(backend).acquire("owner")
    }))

  it.live("an unusable kubeconfig causes Misconfigured or Unauthorized, without showing secrets", () =>
    Effect.gen(function*() {
      const directory = yield* folder
      const url = "https://127.0.0.1:1"
      const broken = path.join(directory, "broken.yaml")
      writeFileSync(broken, "token: [canary-1")
      const cases: ReadonlyArray<readonly [Kubernetes.KubeconfigOptions, string, RegExp]> = [
        [{ path: path.join(directory, "none") }, "Misconfigured", /can't be read/],
        [{ path: broken }, "Misconfigured", /can't be read/],
        [{ path: kubeconfig(directory, url, {}), context: "broken" }, "Misconfigured", /"broken"/],
        [{ path: kubeconfig(directory, url, {}), context: "no-such" }, "Misconfigured", /"no-such"/],
        [
          { path: kubeconfig(directory, url, { token: "canary-2" }, { "proxy-url": "ftp://canary@x" }) },
          "Misconfigured",
          /proxy-url in .* must be a URL with http/
        ],
        [{ path: kubeconfig(directory, url, { username: "x", password: "canary-3" }) }, "Misconfigured", /basic/],
        [
          {
            path: kubeconfig(
              directory,
              "http://127.0.0.1:1",
              { token: "canary-6" },
              { "insecure-skip-tls-verify": false }
            )
          },
          "Misconfigured",
          /no TLS.*insecure-skip-tls-verify/
        ],
        [{ path: kubeconfig(directory, url, { as: "x", token: "canary-4" }) }, "Misconfigured", /impersonation/],
        [
          {
            path: kubeconfig(directory, url, {
              exec: { apiVersion: "client.authentication.k8s.io/v1", command: "no-such-program", args: ["canary-5"] }
            })
          },
          "Unauthorized",
          /program/
        ]
      ]
      for (const [options, tag, complaint] of cases) {
        const error = yield* Effect.flip(Kubernetes.makeKubeconfig(options))
        assert.strictEqual(error.reason._tag, tag, error.message)
        assert.match(error.message, complaint)
        assert.notInclude(`${error.message} ${JSON.stringify(error)} ${Cause.pretty(Cause.fail(error))}`, "canary")
      }
    }))
})

if (hasKubeApiserver) {
  describe("with the CA of a real API server", () => {
    const holds = (backend: LockBackend["Service"]) =>
      Effect.gen(function*() {
        const key = randomBytes(8).toString("hex")
        const lease = yield* withLock(key, { ttl: "10 minutes" })
        yield* lease.renew
        assert.lengthOf(yield* Lock.inspect(key), 1)
      }).pipe(Effect.scoped, Effect.provideService(LockBackend, backend))

    it.live("layerInCluster connects with the server's CA, and fails with another", () =>
      Effect.gen(function*() {
        const { ca, token, url } = yield* apiServer
        const directory = yield* folder
        writeFileSync(path.join(directory, "token"), token)
        writeFileSync(path.join(directory, "namespace"), "default")
        writeFileSync(path.join(directory, "ca.crt"), ca)
        yield* holds(yield* Kubernetes.makeInCluster({ directory, endpoint: url }))
        writeFileSync(path.join(directory, "ca.crt"), rootCertificates[0] ?? "")
        const backend = yield* Kubernetes.makeInCluster({ directory, endpoint: url })
        assert.strictEqual((yield* Effect.flip(operations(backend).inspect())).reason._tag, "Unreachable")
      }))

    it.live("layerKubeconfig connects", () =>
      Effect.gen(function*() {
        const { ca, token, url } = yield* apiServer
        const cluster = {
          "insecure-skip-tls-verify": false,
          "certificate-authority-data": Buffer.from(ca).toString("base64")
        }
        const file = kubeconfig(yield* folder, url, { token }, cluster)
        yield* holds(yield* Kubernetes.makeKubeconfig({ path: file, context: "other" }))
      }))
  })
}

describe("the token", () => {
  it.live("no error, log or span shows the token, whatever goes wrong", () =>
    Effect.gen(function*() {
      const canary = "canary-token-1234567890"
      const server = yield* kubernetesServer({ tokens: new Map([[canary, all]]) })
      const proxy = yield* faultProxy(server.port)
      const observed: Array<string> = []
      const show = (value: unknown): string => inspectValue(value, { depth: 8, showHidden: true })
      const logger = Logger.make(({ cause, message }) => {
        observed.push(show(message), Cause.pretty(cause))
      })
      const tracer = Tracer.make({
        span: (options) => {
          const span = new Tracer.NativeSpan(options)
          const end = span.end.bind(span)
          span.end = (at, exit) => {
            const failure = Exit.isFailure(exit) ? Cause.pretty(exit.cause) : ""
            observed.push(`${span.name} ${show([...span.attributes])} ${failure}`)
            end(at, exit)
          }
          return span
        }
      })
      const backend = yield* makeWith(NodeHttpClient.layerUndici, {
        endpoint: `http://127.0.0.1:${proxy.port}`,
        kubernetesNamespace: "default",
        token: Redacted.make(canary)
      })
      const program = Effect.gen(function*() {
        const attempt = Effect.exit(
          Effect.scoped(withLock("k", { ttl: "5 seconds", wait: "300 millis", outageBudget: 0 }))
        )
        const exits: Array<Exit.Exit<unknown, unknown>> = []
        const held = yield* Effect.exit(
          withLock("k", { ttl: "5 seconds" }).pipe(
            Effect.flatMap((lease) => Effect.andThen(proxy.refuse, lease.renew)),
            Effect.scoped
          )
        )
        exits.push(held, yield* attempt)
        yield* proxy.listen
        server.api.tokens = new Map()
        exits.push(yield* attempt)
        server.api.tokens = new Map([[canary, []]])
        exits.push(yield* attempt)
        exits.push(yield* Effect.exit(Effect.map(Lock.inspect("k"), () => undefined)))
        assert.isAtLeast(exits.filter(Exit.isFailure).length, 4)
        for (const exit of exits) {
          if (Exit.isFailure(exit)) {
            observed.push(Cause.pretty(exit.cause), show(exit.cause), String(Cause.squash(exit.cause)))
          }
        }
      }).pipe(
        Effect.provideService(LockBackend, backend),
        Effect.provide(Logger.layer([logger])),
        Effect.provideService(References.MinimumLogLevel, "All"),
        Effect.withTracer(tracer)
      )
      yield* program
      assert.isAbove(observed.length, 10)
      for (const text of observed) {
        assert.notInclude(text, canary)
        assert.notInclude(text, "Bearer")
      }
    }))
})
