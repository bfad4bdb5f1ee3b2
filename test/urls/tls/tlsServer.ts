/** A server that speaks only the TLS handshake of each scheme, and what a client reports about it. */
import { Effect, type Layer, Logger, Redacted } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { writeFileSync } from "node:fs"
import { createSecureContext, TLSSocket } from "node:tls"
import type { Certificate } from "../../support/servers/certificate.ts"
import { server } from "../../support/servers/connectionFailures.ts"

export const layerOf = (url: string) => FromUrl.layer(Redacted.make(url))

/** Starts TLS as the server of this URL would, records the names that clients send, and hangs up at their first data. */
export const tlsServer = Effect.fnUntraced(function*(url: string, certificate: Certificate) {
  const names = new Set<string>()
  const data = Promise.withResolvers<void>()
  const secureContext = createSecureContext(certificate)
  const SNICallback = (name: string, done: (error: null) => void) => {
    names.add(name)
    done(null)
  }
  const { port } = yield* server((socket) => {
    const secure = () =>
      new TLSSocket(socket, { isServer: true, secureContext, SNICallback })
        .on("error", () => {})
        .once("data", () => {
          data.resolve()
          socket.destroy()
        })
    const info = { server_id: "a", version: "2.10.0", proto: 1, max_payload: 1_000_000, tls_required: true }
    if (url.startsWith("nats")) socket.write(`INFO ${JSON.stringify(info)}\r\n`, secure)
    else if (url.startsWith("postgres")) socket.once("data", () => socket.write("S", secure))
    else secure()
  })
  return { names, port, awaitData: Effect.promise(() => data.promise) }
})

/** What a caller hears first: its error, or a line in the log. */
export const firstReport = (
  locks: string | Layer.Layer<LockBackend, { readonly message: string }>,
  call: Effect.Effect<unknown, { readonly message: string }, LockBackend> = Lock.guard(Effect.void, "k")
) =>
  Effect.gen(function*() {
    const { promise, resolve } = Promise.withResolvers<string>()
    yield* call.pipe(
      Effect.provide(typeof locks === "string" ? layerOf(locks) : locks),
      Effect.catch(({ message }) => Effect.sync(() => resolve(message))),
      Effect.provide(Logger.layer([Logger.make(({ message }) => resolve(String(message)))])),
      Effect.forkScoped
    )
    return yield* Effect.promise(() => promise)
  })

/** A kubeconfig for the API server at `host`, beside the file `neighbour`. */
export const kubeconfigFor = (host: string, neighbour: string, settings: object = {}): string => {
  const config = {
    apiVersion: "v1",
    kind: "Config",
    "current-context": "c",
    clusters: [{ name: "c", cluster: { server: `https://${host}`, ...settings } }],
    users: [{ name: "u", user: { token: "t" } }],
    contexts: [{ name: "c", context: { cluster: "c", user: "u" } }]
  }
  writeFileSync(`${neighbour}.config`, JSON.stringify(config))
  return `${neighbour}.config`
}
