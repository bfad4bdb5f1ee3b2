/** The API server's double behind a real socket, for real HTTP clients. */
import { Effect, type Scope } from "effect"
import { createServer, type IncomingMessage, type ServerResponse } from "node:http"
import { bodyOf } from "./bodyOf.ts"
import { type ApiOptions, FakeApi } from "./kubernetesApi.ts"
import { freePort } from "./ServerProcess.ts"

export interface KubernetesServer {
  readonly api: FakeApi
  readonly url: string
  readonly port: number
  /** Client connections open at this moment. */
  readonly connections: Effect.Effect<number>
}

export interface ServerOptions extends ApiOptions {
  /** Requests of that verb get no answer: their connection is reset before or after the server did its work, or never. */
  readonly cut?: { readonly verb: "get" | "create"; readonly when: "before" | "after" | "never" }
}

/** The text of a kubeconfig that leads to the double at `url`. */
export const kubeconfigFor = (url: string): string =>
  JSON.stringify({
    apiVersion: "v1",
    kind: "Config",
    "current-context": "c",
    clusters: [{ name: "c", cluster: { server: url, "insecure-skip-tls-verify": true } }],
    users: [{ name: "u", user: { token: "t" } }],
    contexts: [{ name: "c", context: { cluster: "c", user: "u" } }]
  })

export const kubernetesServer = (options?: ServerOptions): Effect.Effect<KubernetesServer, never, Scope.Scope> =>
  Effect.gen(function*() {
    const [api, port] = [new FakeApi(options), yield* freePort]
    const server = createServer((request, response) => void answer(api, request, response, options?.cut))
    // Node.js closes an idle connection after five seconds, and a stalled client would send its next request over it.
    server.keepAliveTimeout = 0
    yield* Effect.acquireRelease(
      Effect.callback<void>((resume) => void server.listen(port, "127.0.0.1", () => resume(Effect.void))),
      () => Effect.sync(() => server.close().closeAllConnections())
    )
    const connections = Effect.callback<number>((resume) => {
      server.getConnections((_, count) => resume(Effect.succeed(count)))
    })
    return { api, url: `http://127.0.0.1:${port}`, port, connections }
  })

const answer = async (
  api: FakeApi,
  request: IncomingMessage,
  response: ServerResponse,
  cut: ServerOptions["cut"]
): Promise<void> => {
  const body = await bodyOf(request)
  if (body === undefined) return
  const url = new URL(request.url ?? "/", "http://localhost")
  const headers = Object.fromEntries(Object.entries(request.headers).map(([name, value]) => [name, String(value)]))
  const isCut = cut !== undefined && request.method === { get: "GET", create: "POST" }[cut.verb]
  if (isCut && cut.when === "never") return
  if (isCut && cut.when === "before") return void request.socket.destroy()
  const reply = api.handle({
    method: request.method ?? "",
    path: url.pathname,
    query: url.searchParams,
    headers,
    body
  })
  if (isCut) return void request.socket.destroy()
  response.writeHead(reply.status, reply.headers)
  if (reply.follow === undefined) {
    response.end(reply.body)
    return
  }
  response.flushHeaders()
  const stop = reply.follow((text) => response.write(`${text}\n`), () => response.end())
  const seconds = Number(url.searchParams.get("timeoutSeconds") ?? 0)
  const timer = seconds > 0 ? setTimeout(() => response.end(), seconds * 1000) : undefined
  response.once("close", () => {
    clearTimeout(timer)
    stop()
  })
}
