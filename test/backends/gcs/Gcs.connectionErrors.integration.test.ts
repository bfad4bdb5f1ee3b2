/**
 * The reason and the outcome of the error, and what is logged, when a connection to the bucket fails at each of its
 * stages.
 */
import { NodeHttpClient } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { type Duration, Effect, Fiber, type Layer, Logger, type Scope } from "effect"
import { Lock, LockBackend, type LockBackendError, withLock } from "effect-lock"
import { FetchHttpClient, type HttpClient } from "effect/http"
import { createServer } from "node:tls"
import * as Gcs from "../../../src/layers/Gcs.ts"
import { inEventLoopTime } from "../../support/eventLoopTime.ts"
import { immediately } from "../../support/immediately.ts"
import { certificate } from "../../support/servers/certificate.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { type Fault, GcsServer, problem } from "../../support/servers/GcsServer.ts"
import { tcpServer } from "../../support/servers/respServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { open, pass, ttl } from "./gcsLocks.ts"

const summaryOf = ({ outcome, reason }: LockBackendError) => `${reason._tag}, ${outcome}`

const answer = (status: number, reason = "backendError"): Fault => ({
  _tag: "Answer",
  reply: problem(status, reason),
  applied: false
})
const cut: Fault = { _tag: "Reset", applied: false }

type Where = Effect.Effect<Gcs.StorageClient, never, Scope.Scope>

const storage = (apiEndpoint: string, headers = async () => ({ authorization: "Bearer x" })): Gcs.StorageClient => ({
  apiEndpoint,
  customEndpoint: true,
  useAuthWithCustomEndpoint: true,
  authClient: { getRequestHeaders: headers }
})

const at = (port: Effect.Effect<number, never, Scope.Scope>, scheme = "http"): Where =>
  Effect.map(port, (port) => storage(`${scheme}://127.0.0.1:${port}`))

const serving = (fault: GcsServer["fault"], scheme = "http"): Where =>
  Effect.suspend(() => {
    const server = new GcsServer()
    server.fault = fault
    return Effect.map(server.listen, (endpoint) => storage(endpoint.replace("http", scheme)))
  })

/** Lets the check of conditions pass, so that the lock's own write meets the fault. */
const afterCheck = (fault: Fault): GcsServer["fault"] => ({ request }) =>
  request.path.includes("-check-") ? undefined : fault

const hangingUp = Effect.map(
  tcpServer((_, peer) => {
    peer.hangUp()
    return 0
  }),
  ({ port }) => port
)

const unsigned = Effect.flatMap(certificate, (options) =>
  Effect.acquireRelease(
    Effect.callback<{ readonly port: number; readonly close: () => void }>((resume) => {
      const server = createServer(options)
      server.listen(0, "127.0.0.1", () => {
        const address = server.address()
        const port = typeof address === "object" && address !== null ? address.port : 0
        resume(Effect.succeed({ port, close: () => server.close() }))
      })
    }),
    ({ close }) => Effect.sync(close)
  ))

type Stage = readonly [stage: string, where: Where, expected: RegExp, logged?: RegExp]

const stages: ReadonlyArray<Stage> = [
  ["refuses the connection", at(closedPort), /^Unreachable, none: .*ECONNREFUSED/],
  ["has no address", Effect.succeed(storage("http://nowhere.invalid")), /^Unreachable, none: .*(ENOTFOUND|EAI_AGAIN)/],
  ["speaks no TLS", serving(() => undefined, "https"), /^Unreachable, none: .*SSL/],
  ["hangs up within the handshake", at(hangingUp, "https"), /^Unreachable, none: .*ECONNRESET/],
  ...isInstalled("openssl")
    ? [[
      "has a certificate that is not trusted",
      at(Effect.map(unsigned, ({ port }) => port), "https"),
      /^Unreachable, none: .*SELF_SIGNED/
    ]] as const
    : [],
  [
    "is not reached, because the credentials' server is down",
    Effect.succeed(storage("http://127.0.0.1:1", () => Promise.reject({ code: "ECONNREFUSED" }))),
    /^Unreachable, none: the credentials .*ECONNREFUSED/
  ],
  ["hangs up during the check of conditions", at(hangingUp), /^Unreachable, none: /],
  ["rejects the credentials", serving(() => answer(401, "authError")), /^Unauthorized, none: insert: HTTP 401/],
  ["denies every request", serving(() => answer(403, "forbidden")), /^Unauthorized, none: insert: HTTP 403/]
]

const releaseWarning = /could not release.*expires after its ttl/

// These fail only after a part of the operation's timeout.
const hanging: ReadonlyArray<Stage> = [
  [
    "is not reached, because the credentials' server hangs",
    Effect.succeed(storage("http://127.0.0.1:1", () => new Promise(() => {}))),
    /^TimedOut, none: the credentials/
  ],
  ["does not answer", serving(afterCheck({ _tag: "Hang", applied: false })), /^TimedOut, unknown: /, releaseWarning]
]

// These may leave a lock, so the release is retried for an operation's timeout.
const cutting: ReadonlyArray<Stage> = [
  ["hangs up after the request", serving(afterCheck(cut)), /^Unreachable, unknown: /, releaseWarning],
  [
    "loses the answers",
    serving(afterCheck({ _tag: "Reset", applied: true })),
    /^Unreachable, unknown: /,
    releaseWarning
  ]
]

const clients: ReadonlyArray<readonly [string, Layer.Layer<HttpClient.HttpClient>]> = [
  ["undici", NodeHttpClient.layerUndici],
  ["fetch", FetchHttpClient.layer]
]

describe.each(clients)("failed connections over %s", (_, client) => {
  const failing = ([stage, where, expected, logged]: Stage, operationTimeout: Duration.Input) =>
    Effect.gen(function*() {
      const lines: Array<string> = []
      const backend = yield* Gcs.make({ bucket: "locks", storage: yield* where, expiry: "serverDate" })
      const error = yield* withLock("k", { wait: 0, ttl: "4 hours", operationTimeout }).pipe(
        Effect.scoped,
        Effect.flip,
        Effect.provideService(LockBackend, backend),
        Effect.provide(Logger.layer([Logger.make(({ message }) => void lines.push(String(message)))]))
      )
      assert(error._tag === "LockBackendError", `${stage}: ${error.message}`)
      assert.match(`${summaryOf(error)}: ${error.reason.detail}`, expected)
      assert.lengthOf(lines, logged === undefined ? 0 : 1, lines.join("\n"))
      if (logged !== undefined) assert.match(lines[0] ?? "", logged)
    }).pipe(Effect.provide(client))

  // Nothing was sent, so nothing may be waited for: a part of this hour would make the test time out.
  it.live.each(stages)("the error and the log are right if the server %s", (stage) => failing(stage, "1 hour"))
  it.effect.each([...hanging, ...cutting])(
    "the error and the log are right if the server %s",
    (stage) => inEventLoopTime(failing(stage, "30 seconds"))
  )
})

describe("an operation of several requests", () => {
  const cases: ReadonlyArray<readonly [what: string, insert: Fault | undefined, get: Fault | undefined, string]> = [
    ["a create that may have arrived, and a read that failed", cut, cut, "Unreachable, unknown"],
    ["a create that got a 503, and a read that was refused", answer(503), answer(403), "Unauthorized, unknown"],
    [
      "a create that was refused because of its condition, and a read that failed",
      undefined,
      cut,
      "Unreachable, unknown"
    ],
    ["a create that was not allowed", answer(403, "forbidden"), undefined, "Unauthorized, none"],
    ["a create that was rate-limited", answer(429, "rateLimitExceeded"), cut, "Throttled, unknown"]
  ]
  it.effect.each(cases)(
    "the error has the right reason and outcome after %s",
    ([what, insert, get, expected]) =>
      Effect.gen(function*() {
        const server = new GcsServer()
        const a = yield* open(server)
        yield* a.acquire("a")
        server.fault = ({ method }) => method === "insert" ? insert : get
        assert.strictEqual(summaryOf(yield* Effect.flip(a.tryAcquire("b"))), expected, what)
      })
  )

  it.effect("a failed poll or inspect has the outcome none, because it only reads", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      yield* a.acquire("a")
      yield* a.tryAcquire("b")
      server.fault = () => cut
      assert.strictEqual(summaryOf(yield* Effect.flip(a.tryAcquire("b"))), "Unreachable, none")
      assert.strictEqual(summaryOf(yield* Effect.flip(a.inspect())), "Unreachable, none")
    }))
})

describe("a program", () => {
  const use = (server: GcsServer, wait: Duration.Input) =>
    Effect.gen(function*() {
      const { backend: service } = yield* open(server)
      const using = yield* Effect.succeed("ran").pipe(
        Lock.guard("k", { ttl, wait }),
        Effect.provideService(LockBackend, service),
        Effect.result,
        Effect.forkChild(immediately)
      )
      for (let second = 0; second < 60 && using.pollUnsafe() === undefined; second++) yield* pass(1000)
      return yield* Fiber.join(using)
    })

  it.effect("a caller retries a temporary server error, also with wait: 0", () =>
    Effect.gen(function*() {
      for (const status of [408, 409, 429, 500, 502, 503, 504]) {
        for (const wait of [0, "5 seconds"] as const) {
          const server = new GcsServer()
          server.failNext("insert", answer(status))
          const result = yield* use(server, wait)
          assert.strictEqual(result._tag, "Success", `${status}, wait ${wait}`)
        }
      }
    }))

  it.effect("a caller sends no release after a forbidden create", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      server.settings.forbidden.add("insert")
      assert.strictEqual((yield* use(server, "1 minute"))._tag, "Failure")
      assert.deepStrictEqual(server.methods(), ["insert"])
    }))

  it.effect("a waiter keeps waiting through single 401 answers, as when credentials are replaced", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const holder = yield* open(server)
      const { handle } = yield* holder.acquire("holder", { ttl: 600_000 })
      const { backend: service } = yield* open(server)
      const waiting = yield* withLock("k").pipe(
        Effect.scoped,
        Effect.provideService(LockBackend, service),
        Effect.forkChild(immediately)
      )
      for (let round = 0; round < 5; round++) {
        yield* pass("6 seconds")
        server.failNext("get", answer(401, "authError"))
      }
      yield* pass("6 seconds")
      assert.isUndefined(waiting.pollUnsafe())
      yield* holder.release("holder", handle)
      yield* pass("10 seconds")
      yield* Fiber.join(waiting)
    }))
})

describe("a program whose credentials' source hangs", () => {
  it.effect("holders keep their locks with the last credentials, and only one read of new ones runs at a time", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      let readings = 0
      const source = () =>
        ++readings === 1 ? Promise.resolve({ authorization: "Bearer x" }) : new Promise<never>(() => {})
      const { backend: service } = yield* open(server, {
        endpoint: undefined,
        storage: storage("http://127.0.0.1:1", source)
      })
      const keys = Array.from({ length: 30 }, (_, index) => `k${index}`)
      yield* Effect.gen(function*() {
        const taking = yield* Effect.forkChild(Effect.forEach(keys, (key) => withLock(key)), immediately)
        yield* pass("1 minute")
        const leases = yield* Fiber.join(taking)
        server.methods()
        yield* pass("3 minutes")
        assert.isAbove(server.methods().length, 8 * keys.length)
        yield* Effect.forEach(leases, (lease) => lease.check)
        // A read is abandoned after half a minute.
        assert.isAtMost(readings, 10)
        const giving = yield* Effect.forkChild(Effect.forEach(leases, (lease) => lease.release), immediately)
        yield* pass("1 minute")
        yield* Fiber.join(giving)
      }).pipe(Effect.scoped, Effect.provideService(LockBackend, service))
      assert.strictEqual(server.data.objects.size, 0)
    }))
})
