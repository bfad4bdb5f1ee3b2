/**
 * Replies and failures of every kind, through each HTTP client that users may provide.
 */
import { NodeHttpClient } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, type Layer } from "effect"
import { FetchHttpClient, HttpClient, HttpClientError, HttpClientRequest, HttpClientResponse } from "effect/http"
import { createServer, type RequestListener } from "node:http"
import { createServer as createSecureServer } from "node:https"
import { gzipSync } from "node:zlib"
import { exchange, maxBodyBytes } from "../../../../src/backends/support/http/httpExchange.ts"
import * as NodeClient from "../../../../src/backends/support/http/nodeClient.ts"
import { immediately } from "../../../support/immediately.ts"
import { certificate } from "../../../support/servers/certificate.ts"
import { closedPort } from "../../../support/servers/closedPort.ts"
import { tcpServer } from "../../../support/servers/respServer.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { until } from "../../../support/until.ts"

/** Starts a server. `open` counts its connections. */
const serving = (listener: RequestListener, tls?: { readonly key: Buffer; readonly cert: Buffer }) =>
  Effect.acquireRelease(
    Effect.callback<{ readonly url: string; readonly open: Effect.Effect<number>; readonly close: () => void }>(
      (resume) => {
        const http = tls === undefined ? createServer(listener) : createSecureServer(tls, listener)
        http.listen(0, "127.0.0.1", () => {
          const address = http.address()
          const port = typeof address === "object" && address !== null ? address.port : 0
          const open = Effect.callback<number>((resume) => {
            http.getConnections((_, count) => resume(Effect.succeed(count)))
          })
          const close = () => {
            http.closeAllConnections()
            http.close()
          }
          resume(Effect.succeed({ url: `${tls === undefined ? "http" : "https"}://127.0.0.1:${port}`, open, close }))
        })
      }
    ),
    ({ close }) => Effect.sync(close)
  )

/** The URL of a server that has stopped. */

const closedUrl = Effect.map(closedPort, (port) => `http://127.0.0.1:${port}`)

// Longer than any test, so that no request ends by its timeout.
const timeout = Duration.minutes(10)

const send = (url: string) =>
  Effect.flatMap(HttpClient.HttpClient, (client) => exchange(client, HttpClientRequest.get(url), timeout))

const clients: ReadonlyArray<readonly [string, Layer.Layer<HttpClient.HttpClient>]> = [
  ["undici", NodeHttpClient.layerUndici],
  ["node:http", NodeHttpClient.layerNodeHttp],
  ["fetch", FetchHttpClient.layer]
]

const long = "ä".repeat(maxBodyBytes / 2)

describe.each(clients)("an exchange over %s", (_, client) => {
  it.live("exchange returns the whole body for any status, with or without a content-length", () =>
    Effect.gen(function*() {
      const { url } = yield* serving((request, response) => {
        if (request.url === "/length") response.writeHead(200, { "content-length": "5" }).end("är a")
        else if (request.url === "/chunks") response.writeHead(409).write("är ", () => response.end("a"))
        else if (request.url === "/empty") response.writeHead(200, { "content-length": "0" }).end()
        else if (request.url === "/limit") response.end(long)
        else response.writeHead(204).end()
      })
      const replyTo = (path: string) => Effect.map(send(`${url}${path}`), ({ body, status }) => [status, body])
      assert.deepStrictEqual(yield* replyTo("/length"), [200, "är a"])
      assert.deepStrictEqual(yield* replyTo("/chunks"), [409, "är a"])
      assert.deepStrictEqual(yield* replyTo("/empty"), [200, ""])
      assert.deepStrictEqual(yield* replyTo("/nothing"), [204, ""])
      assert.isTrue((yield* send(`${url}/limit`)).body === long)
    }).pipe(Effect.provide(client)))

  it.live("a body over the limit fails with Protocol, and a compressed one is never returned whole", () =>
    Effect.gen(function*() {
      const { url } = yield* serving((request, response) => {
        if (request.url === "/declared") response.end(`${long}.`)
        else if (request.url === "/counted") response.write(long, () => response.end("."))
        else response.writeHead(200, { "content-encoding": "gzip" }).end(gzipSync(`${long}.`))
      })
      for (const path of ["/declared", "/counted"]) {
        assert.strictEqual((yield* Effect.flip(send(`${url}${path}`)))._tag, "Protocol", path)
      }
      // Not every client decompresses, but none may return a text that is too long.
      const unpacked = yield* Effect.exit(send(`${url}/unpacked`))
      if (unpacked._tag === "Success") assert.isBelow(unpacked.value.body.length, maxBodyBytes)
    }).pipe(Effect.provide(client)))

  it.live("exchange fails with Unreachable if the connection breaks within the body", () =>
    Effect.gen(function*() {
      const { url } = yield* serving((request, response) => {
        response.writeHead(200, request.url === "/length" ? { "content-length": "10" } : {})
        response.write("half", () => response.destroy())
      })
      for (const path of ["/length", "/chunks"]) {
        assert.strictEqual((yield* Effect.flip(send(`${url}${path}`)))._tag, "Unreachable", path)
      }
    }).pipe(Effect.provide(client)))

  it.live("exchange closes its connection if it is interrupted within the body", () =>
    Effect.gen(function*() {
      for (const headers of [{ "content-length": "10" }, {}]) {
        let begun = false
        const { open, url } = yield* serving((_, response) => {
          response.writeHead(200, headers)
          response.write("half", () => {
            begun = true
          })
        })
        const pending = yield* Effect.forkChild(send(url), immediately)
        yield* until("the request has begun", () => begun)
        // Lets the headers arrive. The connection must also close if they have not.
        yield* Effect.sleep(20)
        yield* Fiber.interrupt(pending)
        // A connection that stays open makes the test time out.
        yield* until("no connection is open", open, (count) => count === 0)
      }
    }).pipe(Effect.provide(client)))
})

describe.each(clients)("failures over %s", (_, client) => {
  const outcomeOf = (url: string) => Effect.map(Effect.flip(send(url)), ({ _tag, outcome }) => [_tag, outcome])

  it.live("the outcome is none after a failed handshake, a refused connection or an unknown host", () =>
    Effect.gen(function*() {
      const { url } = yield* serving((_, response) => response.end())
      yield* send(url)
      const { port } = yield* tcpServer((_, peer) => {
        peer.hangUp()
        return 0
      })
      assert.deepStrictEqual(yield* outcomeOf(`https://127.0.0.1:${port}`), ["Unreachable", "none"])
      assert.deepStrictEqual(yield* outcomeOf(yield* closedUrl), ["Unreachable", "none"])
      assert.deepStrictEqual(yield* outcomeOf("http://no-such-host.invalid"), ["Unreachable", "none"])
    }).pipe(Effect.provide(client)))

  it.live.skipIf(!isInstalled("openssl"))(
    "the outcome is none after an untrusted certificate",
    () =>
      Effect.gen(function*() {
        let requests = 0
        const secure = yield* serving((_, response) => {
          requests++
          response.end()
        }, yield* certificate)
        assert.deepStrictEqual(yield* outcomeOf(secure.url), ["Unreachable", "none"])
        assert.strictEqual(requests, 0)
      }).pipe(Effect.provide(client))
  )

  it.live("the error explains that a reply is not HTTP/1.1", () =>
    Effect.gen(function*() {
      const { port } = yield* tcpServer((bytes, peer) => {
        peer.say("-ERR unknown command\r\n")
        return bytes.length
      })
      const { detail } = yield* Effect.flip(send(`http://127.0.0.1:${port}`))
      assert.match(detail, /HPE_INVALID_CONSTANT \(the reply is not HTTP\/1\.1/)
    }).pipe(Effect.provide(client)))

  it.live("the outcome is unknown if the connection breaks after the request", () =>
    Effect.gen(function*() {
      const { url } = yield* serving((request) => void request.socket.destroy())
      assert.deepStrictEqual(yield* outcomeOf(url), ["Unreachable", undefined])
    }).pipe(Effect.provide(client)))

  it.live("exchange returns an error status as a reply, even if the user's client fails on it", () =>
    Effect.gen(function*() {
      const { url } = yield* serving((_, response) => response.writeHead(409).end("no"))
      const strict = HttpClient.filterStatusOk(yield* HttpClient.HttpClient)
      const { body, status } = yield* exchange(strict, HttpClientRequest.get(url), timeout)
      assert.deepStrictEqual([status, body], [409, "no"])
    }).pipe(Effect.provide(client)))
})

it.live("a connection that Deno denies is Misconfigured, and the error names the permission", () =>
  Effect.gen(function*() {
    const cause = { name: "NotCapable", message: "Requires net access, run again with the --allow-net flag" }
    const client = HttpClient.make((request) =>
      new HttpClientError.HttpClientError({ reason: new HttpClientError.TransportError({ request, cause }) })
    )
    const { _tag, detail } = yield* Effect.flip(exchange(client, HttpClientRequest.get("http://127.0.0.1:1"), timeout))
    assert.match(`${_tag}: ${detail}`, /^Misconfigured: .*--allow-net$/)
  }))

describe("the content-length of a reply", () => {
  const reading = (headers: Record<string, string>) => {
    const response = HttpClientResponse.fromWeb(
      HttpClientRequest.get("http://fake"),
      new Response("body", { headers })
    )
    const read: Array<string> = []
    const observed = new Proxy(response, {
      get: (target, name) => {
        if (name === "text" || name === "stream") read.push(name)
        return Reflect.get(target, name, target)
      }
    })
    const client = HttpClient.make(() => Effect.succeed(observed))
    return Effect.map(
      exchange(client, HttpClientRequest.get("http://fake"), timeout),
      ({ body }) => [body, ...read]
    )
  }

  it.effect("a body with a valid length is read at once, and any other or compressed body is streamed", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* reading({ "content-length": "4" }), ["body", "text"])
      assert.deepStrictEqual(yield* reading({}), ["body", "stream"])
      assert.deepStrictEqual(yield* reading({ "content-length": "4", "content-encoding": "gzip" }), ["body", "stream"])
      for (const length of [String(maxBodyBytes + 1), "x", "-1", "", "4, 4"]) {
        assert.deepStrictEqual(yield* reading({ "content-length": length }), ["body", "stream"], length)
      }
    }))
})

describe("a mismatch of TLS", () => {
  const errorOf = (url: string) => Effect.map(Effect.flip(send(url)), ({ _tag, detail }) => `${_tag}: ${detail}`)

  it.live("the error suggests the other scheme until the server has answered once", () =>
    Effect.gen(function*() {
      const { url } = yield* serving(({ socket, url }, response) => {
        if (url === "/hangs-up") socket.destroy()
        else response.writeHead(400).end("Client sent an HTTP request to an HTTPS server.\n")
      })
      assert.match(yield* errorOf(`${url}/hangs-up`), /^Unreachable: .*does it expect https\?/)
      assert.match(yield* errorOf(url), /^Misconfigured: 127\.0\.0\.1:\d+ requires TLS: .* https:/)
      assert.match(yield* errorOf(`${url}/hangs-up`), /^Unreachable: .*\(the connection broke\)/)
      assert.match(yield* errorOf(url.replace("http:", "https:")), /^Unreachable: .*does this port use TLS\?/)
    }).pipe(Effect.provide(NodeHttpClient.layerUndici)))

  it.live.skipIf(!isInstalled("openssl"))(
    "the error distinguishes a certificate for another host from an untrusted one",
    () =>
      Effect.gen(function*() {
        const own = yield* certificate
        const { url } = yield* serving((_, response) => void response.end(), own)
        const { client } = yield* NodeClient.make(() => ({ ca: own.cert }))
        const other = url.replace("127.0.0.1", "localhost")
        const named = errorOf(other).pipe(Effect.provideService(HttpClient.HttpClient, client))
        assert.match(yield* named, /ALTNAME_INVALID \(its certificate does not match this host name/)
        assert.match(yield* errorOf(url), /not trusted here: pass the certificate of the authority/)
      }).pipe(Effect.provide(NodeHttpClient.layerUndici))
  )
})
