/** The TLS handshake of each scheme: the name that it sends, and what users learn of a certificate that is wrong. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer } from "effect"
import { Lock, withLock } from "effect-lock"
import * as MongoDbLock from "effect-lock/layers/MongoDb"
import { connect, type Socket } from "node:net"
import { TLSSocket } from "node:tls"
import { certificateFor, filesOf } from "../../support/servers/certificate.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { server } from "../../support/servers/connectionFailures.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { handshakeReply, respServer } from "../../support/servers/respServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import { firstReport, kubeconfigFor, layerOf, tlsServer } from "./tlsServer.ts"

const forThisMachine = certificateFor("IP:127.0.0.1,DNS:localhost")
const own = oncePerFile(forThisMachine)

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

  it.live("needs tls=true in a mongodb: URL, so a URL that only names a certificate is refused", () =>
    Effect.gen(function*() {
      const [{ cert }, port] = [yield* other, yield* closedPort]
      const build = (query: string) => Layer.build(layerOf(`mongodb://127.0.0.1:${port}/d?${query}`))
      const { message } = yield* Effect.flip(build(`tlsCAFile=${cert}`))
      assert.match(message, /Misconfigured: .*tlsCAFile does not turn TLS on. Add tls=true, or tls=false/)
      for (const tls of ["tls=true", "SSL=true", "tls=false"]) yield* build(`${tls}&tlsCAFile=${cert}`)
    }))

  it.live("needs tls in MongoDB's own layer too", () =>
    Effect.gen(function*() {
      const [{ cert }, port] = [yield* other, yield* closedPort]
      const url = `mongodb://127.0.0.1:${port}/d`
      const refused = [
        { url: `${url}?tlsCAFile=${cert}` },
        { url: `${url}?tlsCertificateKeyFile=${cert}` },
        { url, options: { tlsCAFile: cert } },
        { url, options: { ca: "a certificate" } }
      ]
      for (const settings of refused) {
        const { message } = yield* Effect.flip(Layer.build(MongoDbLock.layer(settings)))
        assert.match(message, /Misconfigured: option \w+ does not turn TLS on/)
        for (const tls of [true, false]) {
          yield* Layer.build(MongoDbLock.layer({ ...settings, options: { ...settings.options, tls } }))
        }
      }
      const unset = [{ tlsCAFile: "" }, { ca: "" }, { ca: [] }]
      for (const options of unset) yield* Layer.build(MongoDbLock.layer({ url, options }))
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
