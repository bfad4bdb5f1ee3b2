/** A proxy in front of one server. It can terminate TLS, and can answer in the server's place for a while. */
import { Effect, type Scope } from "effect"
import * as http from "node:http"
import { connect, createServer, type Socket } from "node:net"
import { TLSSocket } from "node:tls"
import type { Certificate } from "../../../support/servers/certificate.ts"
import { resetConnection } from "../../../support/servers/reset.ts"
import { freePort } from "../../../support/servers/ServerProcess.ts"

/** A condition that begins now, and ends when the scope closes. */
export type During = Effect.Effect<unknown, unknown, Scope.Scope>

/** What precedes the TLS handshake: nothing, PostgreSQL's `SSLRequest`, or the `INFO` line of NATS. */
export type Preamble = "none" | "postgres" | "nats"

export interface Tls {
  readonly certificate: Certificate
  readonly preamble: Preamble
}

export interface HttpReply {
  readonly status: number
  readonly headers: Readonly<Record<string, string>>
  readonly body: string
}

export interface Front {
  readonly port: number
  /** Resets the open connections, so that clients have to connect and log in again. */
  readonly reset: Effect.Effect<void>
  readonly refusing: During
  readonly resetting: During
  /** Open and new connections get no answer. They stay open and silent afterwards, as if a NAT had forgotten them. */
  readonly silent: During
  readonly presenting: (certificate: Certificate) => During
  /** Answers the first bytes of each connection with `text`, whatever its protocol, and hangs up. */
  readonly answering: (text: string) => During
  /** Answers the HTTP requests for which `replyTo` has a reply, and forwards the others. */
  readonly intercepting: (replyTo: (request: http.IncomingMessage) => HttpReply | undefined) => During
}

/** `target` returns the server's port. It is a function because some servers must know the front's port first. */
export const front = Effect.fnUntraced(function*(target: () => number, tls?: Tls) {
  const port = yield* freePort
  const clients = new Set<Socket>()
  const silenced = new WeakSet<Socket>()

  const forward = (certificate: Certificate | undefined) => (client: Socket) => {
    const server = connect({ port: target(), host: "127.0.0.1", noDelay: true })
    server.on("error", () => {})
    server.on("close", () => silenced.has(client) || client.destroySoon())
    client.on("close", () => server.destroy())
    const join = (inner: Socket) => {
      inner.on("data", (piece) => silenced.has(client) || server.write(piece))
      server.on("data", (piece) => silenced.has(client) || inner.write(piece))
    }
    if (certificate === undefined) return join(client)
    const secure = () => {
      const inner = new TLSSocket(client, { isServer: true, ...certificate })
      join(inner.on("error", () => client.destroy()).on("close", () => client.destroy()))
    }
    switch (tls!.preamble) {
      case "none":
        return secure()
      case "postgres":
        return void client.once("data", () => {
          client.write("S")
          secure()
        })
      case "nats":
        return void server.once("data", (info) => {
          client.write(String(info).replace("{", "{\"tls_required\":true,"))
          secure()
        })
    }
  }

  const usual = forward(tls?.certificate)
  let serve = usual
  const listener = createServer({ noDelay: true }, (client) => {
    clients.add(client.on("error", () => {}).on("close", () => clients.delete(client)))
    serve(client)
  })
  const reset = Effect.sync(() => clients.forEach((client) => resetConnection(client)))
  const listen = Effect.callback<void>((resume) => void listener.listen(port, "127.0.0.1", () => resume(Effect.void)))
  const close = Effect.andThen(Effect.sync(() => listener.close()), reset)
  yield* Effect.acquireRelease(listen, () => close)

  const serveWith = (handler: typeof serve) => Effect.sync(() => serve = handler)
  const divertedTo = (handler: typeof serve): During =>
    Effect.acquireRelease(Effect.andThen(serveWith(handler), reset), () => Effect.andThen(serveWith(usual), reset))
  const silence = (client: Socket) => void silenced.add(client.resume())

  const self: Front = {
    port,
    reset,
    refusing: Effect.acquireRelease(close, () => listen),
    resetting: divertedTo(resetConnection),
    silent: Effect.acquireRelease(
      Effect.andThen(serveWith(silence), Effect.sync(() => clients.forEach(silence))),
      () => serveWith(usual)
    ),
    presenting: (certificate) => divertedTo(forward(certificate)),
    answering: (text) => divertedTo((client) => void client.once("data", () => client.end(text))),
    intercepting: (replyTo) => {
      const proxy = httpProxy(target, replyTo)
      return divertedTo((client) => void proxy.emit("connection", client))
    }
  }
  return self
})

const httpProxy = (target: () => number, replyTo: (request: http.IncomingMessage) => HttpReply | undefined) =>
  http.createServer((request, response) => {
    const reply = replyTo(request)
    if (reply !== undefined) {
      request.resume().on("end", () => response.writeHead(reply.status, reply.headers).end(reply.body))
      return
    }
    const { headers, method, url: path } = request
    const onward = http.request({ host: "127.0.0.1", port: target(), method, path, headers, agent: false })
    onward.on("response", (answer) => answer.pipe(response.writeHead(answer.statusCode!, answer.headers)))
    onward.on("error", () => response.destroy())
    response.on("close", () => onward.destroy())
    request.pipe(onward)
  })
