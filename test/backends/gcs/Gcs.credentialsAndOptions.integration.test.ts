import { NodeHttpClient } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Storage } from "@google-cloud/storage"
import { Config, ConfigProvider, Duration, Effect, Exit, Fiber, Layer, Logger, Option, Result } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import { FetchHttpClient, type HttpClient } from "effect/http"
import { mkdtempSync, rmSync, writeFileSync } from "node:fs"
import { createServer, type Server } from "node:http"
import { tmpdir } from "node:os"
import { join } from "node:path"
import { inspect } from "node:util"
import * as Gcs from "../../../src/layers/Gcs.ts"
import { granted } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { logged } from "../../support/logged.ts"
import { GcsServer, type Method, problem } from "../../support/servers/GcsServer.ts"
import { withVariables } from "../../support/servers/variables.ts"
import { recorder } from "../../support/spans.ts"
import { until } from "../../support/until.ts"
import { operations } from "./gcsLocks.ts"

const clients: ReadonlyArray<readonly [string, Layer.Layer<HttpClient.HttpClient>]> = [
  ["undici", NodeHttpClient.layerUndici],
  ["fetch", FetchHttpClient.layer]
]

const server = Effect.gen(function*() {
  const server = new GcsServer()
  return { server, endpoint: yield* server.listen }
})

/** Takes, renews and releases a lock. */
const cycle = (options: Gcs.Options) =>
  Effect.gen(function*() {
    const { release, renew, tryAcquire } = operations(yield* Gcs.make({ expiry: "serverDate", ...options }), {
      budget: Duration.minutes(2)
    })
    const { handle } = granted(yield* tryAcquire("a"))
    const renewed = yield* renew("a", handle)
    assert(renewed._tag === "Renewed")
    assert.strictEqual(yield* release("a", renewed.handle), "Released")
  }).pipe(Effect.provide(NodeHttpClient.layerUndici))

/** The check of conditions, and then a lock's three requests. */
const methods: ReadonlyArray<Method> = ["insert", "insert", "patch", "delete"]

const canary = "canary-4f1e0c"

/** An environment without credentials on any machine, and one with the machine's credentials. */
const nobody = { HOME: "/nowhere", GOOGLE_CLOUD_PROJECT: "p", METADATA_SERVER_DETECTION: "none" }
const ofMachine = { METADATA_SERVER_DETECTION: "assume-present" }

const portOf = (server: Server) => {
  const address = server.address()
  return typeof address === "object" && address !== null ? address.port : 0
}

const credentials = (token: () => string) => ({
  getRequestHeaders: async () => new Headers({ authorization: token(), "x-goog-user-project": "quota" })
})

/** A Storage that sends its credentials to that endpoint, as one with a private endpoint would. */
const storageWith = (endpoint: string, token: () => string) =>
  new Storage({
    apiEndpoint: endpoint,
    useAuthWithCustomEndpoint: true,
    // The layer calls only one of its methods.
    authClient: credentials(token) as never
  })

describe("endpoint and credentials", () => {
  it.live("the layer uses the endpoint of the user's Storage, and sends an emulator no credentials", () =>
    Effect.gen(function*() {
      const { endpoint, server: emulator } = yield* server
      yield* cycle({ bucket: "locks", storage: new Storage({ apiEndpoint: endpoint }) })
      assert.isTrue(emulator.requests.every(({ request }) => request.headers["authorization"] === undefined))
      assert.deepStrictEqual(emulator.methods(), methods)
    }))

  it.live("a gateway that gets no credentials is answered with the option that sends them", () =>
    Effect.gen(function*() {
      const { endpoint, server: gateway } = yield* server
      gateway.fault = ({ request }) =>
        request.headers["authorization"] === undefined
          ? { _tag: "Answer", reply: problem(401, "required"), applied: false }
          : undefined
      const error = yield* Effect.flip(cycle({ bucket: "locks", storage: new Storage({ apiEndpoint: endpoint }) }))
      assert.match(error.message, /Unauthorized: .*none were sent.*useAuthWithCustomEndpoint: true/)
      yield* cycle({ bucket: "locks", storage: storageWith(endpoint, () => "token") })
    }))

  it.live("the layer's own Storage uses STORAGE_EMULATOR_HOST", () =>
    Effect.gen(function*() {
      const { endpoint, server: emulator } = yield* server
      for (const ending of ["", "/", "/storage/v1"]) {
        yield* Effect.scoped(
          Effect.andThen(withVariables({ STORAGE_EMULATOR_HOST: endpoint + ending }), cycle({ bucket: "locks" }))
        )
        assert.deepStrictEqual(emulator.methods(), methods)
      }
      for (const address of [endpoint.replace("http://", ""), "localhost:9000", ""]) {
        const built = Effect.andThen(withVariables({ STORAGE_EMULATOR_HOST: address }), cycle({ bucket: "locks" }))
        const error = yield* Effect.flip(Effect.scoped(built))
        assert.deepInclude(error, { operation: "build" }, address)
        assert.match(error.message, /Misconfigured: .*STORAGE_EMULATOR_HOST must be a URL with http/)
      }
    }))

  it.live("the layer uses the credentials from the machine's metadata server", () =>
    Effect.gen(function*() {
      const { endpoint, server: service } = yield* server
      service.settings.authorization = "Bearer of-the-machine"
      const machine = yield* Effect.acquireRelease(
        Effect.callback<Server>((resume) => {
          const token = JSON.stringify({ access_token: "of-the-machine", expires_in: 3600, token_type: "Bearer" })
          const server = createServer((_, reply) => reply.setHeader("metadata-flavor", "Google").end(token))
          server.listen(0, "127.0.0.1", () => resume(Effect.succeed(server)))
        }),
        (server) => Effect.sync(() => server.close())
      )
      yield* withVariables({ ...nobody, ...ofMachine, GCE_METADATA_HOST: `127.0.0.1:${portOf(machine)}` })
      yield* cycle({
        bucket: "locks",
        storage: new Storage({ apiEndpoint: endpoint, useAuthWithCustomEndpoint: true })
      })
    }))

  it.live("missing or unusable credentials in the environment fail before anything is sent", () =>
    Effect.gen(function*() {
      const folder = yield* Effect.acquireRelease(
        Effect.sync(() => mkdtempSync(join(tmpdir(), "effect-lock-key-"))),
        (folder) => Effect.sync(() => rmSync(folder, { recursive: true }))
      )
      const key = { type: "service_account", client_email: "a@example.org", private_key: canary }
      const files: Readonly<Record<string, string>> = {
        "no-json": canary,
        "no-credentials": JSON.stringify({ token: canary }),
        "no-key": JSON.stringify(key)
      }
      for (const [name, content] of Object.entries(files)) writeFileSync(join(folder, name), content)
      for (const name of ["", "missing", ...Object.keys(files)]) {
        const variables = name === "" ? nobody : { ...nobody, GOOGLE_APPLICATION_CREDENTIALS: join(folder, name) }
        const error = yield* Effect.flip(
          Effect.scoped(Effect.andThen(withVariables(variables), cycle({ bucket: "locks" })))
        )
        const why = name === ""
          ? /could not be loaded.*Application Default/
          : /Unauthorized: the credentials could not be loaded: their file/
        assert.match(error.message, why, name)
        assert.deepInclude(error, { outcome: "none" }, name)
        assert.notInclude(shown(error), canary)
      }
    }))

  it.live("a Storage's credentials are sent with every request, and refreshed when they are refused", () =>
    Effect.gen(function*() {
      const { endpoint, server: service } = yield* server
      service.settings.authorization = "Bearer second"
      const tokens = ["Bearer first", "Bearer second"]
      const storage = storageWith(endpoint, () => tokens.length > 1 ? tokens.shift()! : tokens[0]!)
      yield* cycle({ bucket: "locks", storage })
      assert.isTrue(service.requests.every(({ request }) => request.headers["x-goog-user-project"] === "quota"))
      assert.deepStrictEqual(service.methods(), ["insert", ...methods])
    }))

  it.live("a failure to get credentials is Unauthorized, or Unreachable if their server is down", () =>
    Effect.gen(function*() {
      const { endpoint } = yield* server
      const failures: ReadonlyArray<readonly [unknown, string]> = [
        [new Error(`Could not load the default credentials (${canary})`), "Unauthorized"],
        [Object.assign(new Error(canary), { code: "400", response: { status: 400, data: canary } }), "Unauthorized"],
        [Object.assign(new Error(canary), { code: "ECONNREFUSED" }), "Unreachable"],
        [Object.assign(new Error(canary), { response: { status: 503 } }), "Unreachable"],
        [canary, "Unauthorized"]
      ]
      for (const [failure, tag] of failures) {
        const storage = storageWith(endpoint, () => {
          throw failure
        })
        const error = yield* Effect.flip(cycle({ bucket: "locks", storage }))
        assert.strictEqual(error._tag === "LockBackendError" ? error.reason._tag : "", tag)
        assert.notInclude(shown(error), canary)
      }
    }))

  it.live("credentials that hang time out with the operation's budget", () =>
    Effect.gen(function*() {
      const { endpoint } = yield* server
      const storage: Gcs.StorageClient = {
        apiEndpoint: endpoint,
        customEndpoint: true,
        useAuthWithCustomEndpoint: true,
        authClient: { getRequestHeaders: () => new Promise(() => {}) }
      }
      const { service } = { service: yield* Gcs.make({ bucket: "locks", storage }) }
      const error = yield* Effect.flip(service.inspect({ key: "k", budget: Duration.millis(150) }))
      assert.strictEqual(error.reason._tag, "TimedOut")
    }).pipe(Effect.provide(FetchHttpClient.layer)))
})

const shown = (error: unknown): string =>
  [String(error), JSON.stringify(error), inspect(error, { depth: 6 }), error instanceof Error ? error.stack : ""].join(
    "\n"
  )

describe("a secret", () => {
  it.live("no error, log or span shows the token, whatever happens to a request", () =>
    Effect.gen(function*() {
      const { endpoint, server: service } = yield* server
      const written: Array<string> = []
      const logger = Logger.make<unknown, void>((options) => {
        written.push(shown(options.message), shown(options.cause))
      })
      const { provide: traced, spans } = recorder()
      const echo = { status: 403, headers: {}, body: `you sent Bearer ${canary}` }
      const faults = [
        undefined,
        { _tag: "Reset", applied: false } as const,
        { _tag: "Hang", applied: false } as const,
        { _tag: "Answer", reply: problem(503, `Bearer ${canary}`), applied: false } as const,
        { _tag: "Answer", reply: problem(403, "forbidden"), applied: false } as const,
        { _tag: "Answer", reply: { ...echo, status: 200 }, applied: false } as const,
        { _tag: "Answer", reply: echo, applied: false } as const
      ]
      for (const [, client] of clients) {
        for (const fault of faults) {
          service.fault = () => fault
          // Short timeouts for the requests that must fail.
          const timeLimit = fault === undefined
            ? { operationTimeout: 60_000 }
            : { operationTimeout: 300, outageBudget: 400 }
          const exit = yield* Effect.exit(
            Effect.scoped(withLock("k", { ttl: "10 minutes", ...timeLimit })).pipe(
              Effect.provide(
                Gcs.layer({ bucket: "locks", storage: storageWith(endpoint, () => `Bearer ${canary}`) }).pipe(
                  Layer.provide(client),
                  Layer.merge(Logger.layer([logger]))
                )
              ),
              traced
            )
          )
          assert.strictEqual(Exit.isSuccess(exit), fault === undefined)
          if (Exit.isFailure(exit)) {
            written.push(shown(exit.cause), shown(Option.getOrUndefined(Exit.findErrorOption(exit))))
          }
        }
      }
      assert.isTrue(service.requests.every(({ request }) => request.headers["authorization"] === `Bearer ${canary}`))
      for (const span of spans) {
        const { status } = span
        written.push(span.name, shown([...span.attributes]), shown(span.events))
        if (status._tag === "Ended" && Exit.isFailure(status.exit)) written.push(shown(status.exit.cause))
      }
      assert.isAbove(spans.length, 0)
      assert.notInclude(written.join("\n"), canary)
    }))
})

describe("options", () => {
  const wrong: ReadonlyArray<readonly [string, Gcs.Options, RegExp]> = [
    ["an empty bucket", { bucket: "" }, /bucket/],
    ["an invalid bucket name", { bucket: "My Bucket" }, /bucket/],
    ["a URL with another scheme", { bucket: "s3://locks" }, /bucket/],
    ["a prefix given twice", { bucket: "gs://locks/a/", objectPrefix: "b/" }, /leave out one/],
    ["a prefix that starts with a slash", { bucket: "locks", objectPrefix: "/a" }, /objectPrefix/],
    ["a prefix with a control character", { bucket: "locks", objectPrefix: "a\n" }, /objectPrefix/],
    ["a prefix that is too long", { bucket: "locks", objectPrefix: "é".repeat(301) }, /objectPrefix/],
    [
      "a prefix that is reserved",
      { bucket: "locks", objectPrefix: ".well-known/acme-challenge/" },
      /Cloud Storage reserves/
    ],
    ["a bad namespace", { bucket: "locks", namespace: "\0" }, /namespace/],
    ["an endpoint that is not a URL", { bucket: "locks", endpoint: "nowhere at all" }, /endpoint/],
    [
      "an endpoint with another scheme",
      { bucket: "locks", endpoint: "ftp://127.0.0.1" },
      /endpoint must be a URL with/
    ],
    ["an endpoint with a password", { bucket: "locks", endpoint: "http://u:pw-canary@localhost" }, /credentials/],
    [
      "two endpoints",
      { bucket: "locks", endpoint: "http://x", storage: new Storage() },
      /set apiEndpoint on the storage/
    ],
    ["an empty project", { bucket: "locks", userProject: "" }, /userProject/],
    ["an unknown onRelease", { bucket: "locks", onRelease: "drop" as "keep" }, /onRelease/],
    ["an unknown expiry", { bucket: "locks", expiry: "never" as "serverDate" }, /expiry/],
    ["a storage that is not a Storage", { bucket: "locks", storage: {} as Storage }, /storage must be/],
    ["defaults that contradict each other", {
      bucket: "locks",
      defaults: { ttl: "10 seconds", operationTimeout: 9000 }
    }, /defaults/]
  ]
  for (const [what, options, words] of wrong) {
    it.live(`the layer refuses ${what} with Misconfigured before it sends anything`, () =>
      Effect.gen(function*() {
        const error = yield* Effect.flip(Effect.scoped(Gcs.make(options)))
        assert.strictEqual(error.operation, "build")
        assert.strictEqual(error.reason._tag, "Misconfigured")
        assert.match(error.message, words)
        assert.notInclude(error.message, "pw-canary")
      }).pipe(Effect.provide(FetchHttpClient.layer)))
  }

  it.live("expiry: \"observation\" is another word for \"observed\"", () =>
    Effect.gen(function*() {
      const { endpoint } = yield* server
      // Expiry by observation has no cooldowns.
      const closes = (expiry: Gcs.Options["expiry"]) =>
        Effect.map(Gcs.make({ bucket: "locks", endpoint, expiry }), ({ capabilities }) => capabilities.closes)
      assert.isTrue(yield* closes("serverDate"))
      assert.isFalse(yield* closes("observed"))
      const configured = Gcs.layerConfig({
        bucket: Config.succeed("locks"),
        endpoint: Config.succeed(endpoint),
        expiry: Config.Literals(["serverDate", "observed"], "LOCK_EXPIRY")
      })
      const { capabilities } = yield* LockBackend.pipe(
        Effect.provide(configured),
        Effect.provideService(ConfigProvider.ConfigProvider, ConfigProvider.fromUnknown({ LOCK_EXPIRY: "observed" }))
      )
      assert.isFalse(capabilities.closes)
    }).pipe(Effect.provide(FetchHttpClient.layer)))

  it.live("an endpoint without a scheme is https, with a warning", () =>
    Effect.gen(function*() {
      const { lines, result } = yield* logged(Effect.scoped(Gcs.make({ bucket: "locks", endpoint: "127.0.0.1:1" })))
      assert.deepStrictEqual(lines, [
        "the endpoint of Cloud Storage has neither http:// nor https://: assuming https"
      ])
      assert.isTrue(Result.isSuccess(result), String(result))
    }).pipe(Effect.provide(FetchHttpClient.layer)))

  it.live("an option of the wrong type causes Misconfigured with its name", () =>
    Effect.gen(function*() {
      const names = [
        "bucket",
        "objectPrefix",
        "namespace",
        "storage",
        "endpoint",
        "userProject",
        "onRelease",
        "expiry",
        "maxSkew",
        "defaults"
      ]
      const values = [null, true, -1, NaN, Symbol("x"), ["x"], () => "x", "\0", {}, new Map([["ttl", 1]])]
      for (const name of names) {
        for (const value of values) {
          // Any object is valid as `defaults`.
          if (name === "defaults" && typeof value === "object" && value !== null && !Array.isArray(value)) continue
          const options = { bucket: "locks", [name]: value } as unknown as Gcs.Options
          const exit = yield* Effect.exit(Effect.scoped(Gcs.make(options)))
          const error = Option.getOrUndefined(Exit.findErrorOption(exit))
          const what = `${name}: ${String(value)}: ${String(error ?? exit)}`
          assert.strictEqual(error?.reason._tag, "Misconfigured", what)
          assert.include(error?.message, name, what)
        }
      }
      for (const options of [undefined, null, "locks", 5, []] as unknown as ReadonlyArray<Gcs.Options>) {
        const error = yield* Effect.flip(Effect.scoped(Gcs.make(options)))
        assert.strictEqual(error.reason._tag, "Misconfigured")
      }
    }).pipe(Effect.provide(FetchHttpClient.layer)))

  it.live("layerConfig reads the options from configuration", () =>
    Effect.gen(function*() {
      const { endpoint, server: service } = yield* server
      const layer = Gcs.layerConfig({
        bucket: Config.String("LOCK_BUCKET"),
        endpoint: Config.String("LOCK_ENDPOINT"),
        onRelease: Config.Literals(["delete", "keep"], "LOCK_ON_RELEASE")
      })
      yield* Effect.void.pipe(
        Lock.guard("nightly"),
        Effect.provide(Layer.provide(layer, NodeHttpClient.layerUndici)),
        Effect.provideService(
          ConfigProvider.ConfigProvider,
          ConfigProvider.fromUnknown({ LOCK_BUCKET: "gs://locks/x/", LOCK_ENDPOINT: endpoint, LOCK_ON_RELEASE: "keep" })
        )
      )
      assert.strictEqual(service.object.name, "x/n-/l-nightly")
      assert.strictEqual(service.object.metadata["state"], "free")
    }))

  it.live("the default ttl is a minute, also with ttl: undefined, and nine seconds are refused", () =>
    Effect.gen(function*() {
      const { endpoint, server: service } = yield* server
      yield* withLock("k").pipe(
        Effect.andThen(Effect.sync(() => assert.strictEqual(service.object.metadata["ttl"], "60000"))),
        Effect.scoped,
        Effect.provide(
          Layer.provide(
            Gcs.layer({ bucket: "locks", endpoint, defaults: { ttl: undefined } }),
            NodeHttpClient.layerUndici
          )
        )
      )
      const error = yield* withLock("k", { ttl: "9 seconds" }).pipe(
        Effect.scoped,
        Effect.provide(Layer.provide(Gcs.layer({ bucket: "locks", endpoint }), NodeHttpClient.layerUndici)),
        Effect.flip
      )
      assert.strictEqual(error._tag, "InvalidLockRequest")
    }))
})

describe("a request", () => {
  for (const [name, client] of clients) {
    it.live(`interrupting a request that hangs closes its connection, over ${name}`, () =>
      Effect.gen(function*() {
        const { endpoint, server: service } = yield* server
        service.fault = () => ({ _tag: "Hang", applied: false })
        const backend = yield* Gcs.make({ bucket: "locks", endpoint })
        const attempt = yield* Effect.forkChild(
          backend.inspect({ key: "k", budget: Duration.hours(1) }),
          immediately
        )
        yield* until("a request arrives", () => service.requests.length > 0)
        assert.lengthOf(service.requests, 1)
        yield* Fiber.interrupt(attempt)
        yield* until("the connection is closed", () => service.connections === 0)
        assert.strictEqual(service.connections, 0)
      }).pipe(Effect.provide(client)))
  }
})
