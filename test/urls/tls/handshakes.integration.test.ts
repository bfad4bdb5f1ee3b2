/** The TLS handshake of each scheme: the name that it sends, and what users learn of a certificate that is wrong. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer, Logger, Redacted } from "effect"
import { Lock, withLock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { writeFileSync } from "node:fs"
import { connect, type Socket } from "node:net"
import { createSecureContext, TLSSocket } from "node:tls"
import { logged } from "../../support/logged.ts"
import { type Certificate, certificateFor, filesOf } from "../../support/servers/certificate.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { server } from "../../support/servers/connectionFailures.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { handshakeReply, respServer } from "../../support/servers/respServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

const forThisMachine = certificateFor("IP:127.0.0.1,DNS:localhost")
const own = oncePerFile(forThisMachine)

const layerOf = (url: string) => FromUrl.layer(Redacted.make(url))

/** Starts TLS as the server of this URL would, and records the names that clients send. */
const tlsServer = Effect.fnUntraced(function*(url: string, certificate: Certificate) {
  const names = new Set<string>()
  const secureContext = createSecureContext(certificate)
  const SNICallback = (name: string, done: (error: null) => void) => {
    names.add(name)
    done(null)
  }
  const { port } = yield* server((socket) => {
    const secure = () => new TLSSocket(socket, { isServer: true, secureContext, SNICallback }).on("error", () => {})
    const info = { server_id: "a", version: "2.10.0", proto: 1, max_payload: 1_000_000, tls_required: true }
    if (url.startsWith("nats")) socket.write(`INFO ${JSON.stringify(info)}\r\n`, secure)
    else if (url.startsWith("postgres")) socket.once("data", () => socket.write("S", secure))
    else secure()
  })
  return { names, port }
})

/** What a caller hears first: its error, or a line in the log. */
const firstReport = (url: string) =>
  Effect.gen(function*() {
    const { promise, resolve } = Promise.withResolvers<string>()
    yield* Lock.guard(Effect.void, "k").pipe(
      Effect.provide(layerOf(url)),
      Effect.catch(({ message }) => Effect.sync(() => resolve(message))),
      Effect.provide(Logger.layer([Logger.make(({ message }) => resolve(String(message)))])),
      Effect.forkScoped
    )
    return yield* Effect.promise(() => promise)
  })

/** A kubeconfig for the API server at `host`, beside the file `neighbour`. */
const kubeconfigFor = (host: string, neighbour: string): string => {
  const config = {
    apiVersion: "v1",
    kind: "Config",
    "current-context": "c",
    clusters: [{ name: "c", cluster: { server: `https://${host}` } }],
    users: [{ name: "u", user: { token: "t" } }],
    contexts: [{ name: "c", context: { cluster: "c", user: "u" } }]
  }
  writeFileSync(`${neighbour}.config`, JSON.stringify(config))
  return `${neighbour}.config`
}

const longTimeouts = "ttl=5m&operationTimeout=1m"

// `OTHER` is the file of a CA that has not signed the server's certificate.
const urls: ReadonlyArray<string> = [
  `rediss://HOST?${longTimeouts}`,
  `rediss+cluster://HOST?${longTimeouts}`,
  `rediss+cluster://HOST?ca=OTHER&family=4&${longTimeouts}`,
  `rediss+sentinel://HOST/master?${longTimeouts}`,
  `redlocks://HOST,PEERS?maxTtl=5m&perNodeTimeout=20s&${longTimeouts}`,
  `memcacheds://HOST?${longTimeouts}`,
  `etcds://HOST?${longTimeouts}`,
  `postgres://u@HOST/d?sslmode=verify-full&${longTimeouts}`,
  `nats+tls://HOST/locks?${longTimeouts}`,
  "mongodb://HOST/d?tls=true",
  `k8s://locks?kubeconfig=CONFIG&${longTimeouts}`,
  `gs://locks?endpoint=https://HOST&${longTimeouts}`,
  `s3://a:b@locks?region=us-east-1&forcePathStyle=true&endpoint=https://HOST&${longTimeouts}`,
  `dynamodb://a:b@locks?region=us-east-1&endpoint=https://HOST&${longTimeouts}`,
  `azblob://locks?connectionString=BlobEndpoint%3Dhttps://HOST/a%3BSharedAccessSignature%3Dsig%3Dx&${longTimeouts}`
]

const forward = (socket: Socket, port: number): void =>
  void socket.pipe(connect(port, "127.0.0.1").on("error", () => {})).pipe(socket)

describe.skipIf(!isInstalled("openssl"))("a TLS handshake", () => {
  const other = oncePerFile(Effect.flatMap(forThisMachine, filesOf))

  for (const url of urls) {
    it.live(`of ${url} names the host, and the first report names an untrusted certificate`, () =>
      Effect.gen(function*() {
        const { names, port } = yield* tlsServer(url, yield* own)
        const [host, { cert }] = [`localhost:${port}`, yield* other]
        const filled = url.replace("HOST", host).replace("OTHER", cert).replace("CONFIG", kubeconfigFor(host, cert))
        const peers = yield* Effect.replicateEffect(tlsServer(url, yield* own), 2)
        const report = yield* firstReport(filled.replace("PEERS", peers.map(({ port }) => `localhost:${port}`).join()))
        assert.match(report, /its certificate is not trusted/)
        assert.deepStrictEqual([...new Set([...names, ...peers.flatMap((peer) => [...peer.names])])], ["localhost"])
      }))
  }

  for (const url of urls.filter((url) => /^(rediss|redlocks|memcacheds)/.test(url) && !url.includes("OTHER"))) {
    it.live(`of ${url} names the servername, and refuses a certificate that has only the host's name`, () =>
      Effect.gen(function*() {
        const servers = yield* Effect.replicateEffect(tlsServer(url, yield* own), 3)
        const [host = "", ...peers] = servers.map(({ port }) => `127.0.0.1:${port}`)
        const options = `ca=${(yield* filesOf(yield* own)).cert}&servername=db.internal`
        const report = yield* firstReport(`${url.replace("HOST", host).replace("PEERS", peers.join())}&${options}`)
        assert.match(report, /its certificate does not match this host name/)
        assert.deepStrictEqual([...new Set(servers.flatMap(({ names }) => [...names]))], ["db.internal"])
      }))
  }

  it.live("needs tls=true in a mongodb: URL, and the log says so if the URL only names a certificate", () =>
    Effect.gen(function*() {
      const [{ cert }, port] = [yield* other, yield* closedPort]
      const linesOf = (query: string) =>
        Effect.map(logged(Layer.build(layerOf(`mongodb://127.0.0.1:${port}/d?${query}`))), ({ lines }) => lines.join())
      assert.match(yield* linesOf(`tlsCAFile=${cert}`), /option tlsCAFile of the lock URL has no effect.*tls=true/)
      for (
        const query of ["", `tls=true&tlsCAFile=${cert}`, `SSL=true&tlsCAFile=${cert}`, `tls=false&tlsCAFile=${cert}`]
      ) {
        assert.strictEqual(yield* linesOf(query), "", query)
      }
    }))

  it.live("names no IP address", () =>
    Effect.gen(function*() {
      const { names, port } = yield* tlsServer("rediss:", yield* own)
      assert.match(yield* firstReport(`rediss://127.0.0.1:${port}?${longTimeouts}`), /its certificate is not trusted/)
      assert.isEmpty(names)
    }))

  it.live.skipIf(!isInstalled("redis-server"))("names a Sentinel and its master", () =>
    Effect.gen(function*() {
      const certificate = yield* own
      const byName = ({ port }: { readonly port: number }) =>
        server(
          (socket) => (socket as TLSSocket).servername === "localhost" ? forward(socket, port) : socket.destroy(),
          certificate
        )
      const master = yield* byName(yield* redisServer())
      const address = `*2\r\n+localhost\r\n+${master.port}\r\n`
      const sentinel = yield* byName(
        yield* respServer((words) => /^get-master/i.test(words[1] ?? "") ? address : handshakeReply(words))
      )
      const url = `rediss+sentinel://localhost:${sentinel.port}/m?ca=${
        (yield* filesOf(certificate)).cert
      }&${longTimeouts}`
      assert.isTrue(yield* Effect.provide(Lock.guard(Effect.succeed(true), "k", { outageBudget: 0 }), layerOf(url)))
    }))

  it.live.skipIf(!isInstalled("redis-server"))("that fails for a moment costs no lease", () =>
    Effect.gen(function*() {
      const [right, wrong, redis] = [yield* own, yield* forThisMachine, yield* redisServer()]
      let shown = right
      const sockets: Array<Socket> = []
      const { port } = yield* server((socket) => {
        const secured = new TLSSocket(socket, { isServer: true, ...shown }).on("error", () => {})
        sockets.push(secured)
        forward(secured, redis.port)
      })
      yield* Effect.gen(function*() {
        const lease = yield* withLock("k")
        shown = wrong
        for (const socket of sockets) socket.destroy()
        const renewal = Effect.match(lease.renew, { onSuccess: () => "renewed", onFailure: ({ message }) => message })
        yield* until("a renewal names the certificate", Effect.map(renewal, (text) => /is not trusted/.test(text)))
        shown = right
        yield* until("the lease is renewed", Effect.isSuccess(lease.renew))
      }).pipe(
        Effect.scoped,
        Effect.provide(layerOf(`rediss://127.0.0.1:${port}?ca=${(yield* filesOf(right)).cert}&${longTimeouts}`))
      )
    }))
})
