/** The middleware, in front of handlers that a test chooses. */
import { NodeHttpClient, NodeHttpServer } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer } from "effect"
import { Fence } from "effect-lock"
import * as HttpFence from "effect-lock/fences/Http"
import { HttpClient, HttpClientRequest, HttpServer, HttpServerResponse } from "effect/http"
import { createServer } from "node:http"
import { leaseWith } from "./leases.ts"

const older = { value: 1n, ownerId: "a", backend: "redis" }
const seen = { value: 2n, ownerId: "b", backend: "redis" }

/** Serves `app` behind the middleware, and returns a function that sends it requests. */
const serve = (
  app: Effect.Effect<HttpServerResponse.HttpServerResponse, Fence.FenceRejected>,
  options?: HttpFence.Options
) =>
  Effect.gen(function*() {
    const context = yield* Layer.build(Layer.mergeAll(
      NodeHttpServer.layer(() => createServer(), { port: 0, host: "127.0.0.1" }),
      NodeHttpClient.layerUndici,
      Fence.layerMemory
    ))
    yield* Effect.provideContext(HttpServer.serveEffect(HttpFence.middleware(options)(app)), context)
    const url = yield* Effect.provideContext(HttpServer.addressFormattedWith(Effect.succeed), context)
    const send = (request: HttpClientRequest.HttpClientRequest, headers: Record<string, string> = {}) =>
      Effect.provideContext(
        Effect.flatMap(
          HttpClient.HttpClient,
          (client) => client.execute(HttpClientRequest.setHeaders(request, headers))
        ),
        context
      )
    return { context, url, send }
  })

const empty = Effect.succeed(HttpServerResponse.empty())

describe("the fence of an HTTP server", () => {
  it.live("a read needs no token, and a write needs one unless required is false", () =>
    Effect.gen(function*() {
      const strict = yield* serve(empty)
      const lax = yield* serve(empty, { required: false })
      const statusOf = (request: HttpClientRequest.HttpClientRequest, { send }: typeof strict) =>
        Effect.map(send(request), ({ status }) => status)
      assert.strictEqual(yield* statusOf(HttpClientRequest.get(strict.url), strict), 204)
      assert.strictEqual(yield* statusOf(HttpClientRequest.post(strict.url), strict), 428)
      assert.strictEqual(yield* statusOf(HttpClientRequest.post(lax.url), lax), 204)
    }))

  it.live("the middleware accepts the documented header, and refuses a malformed one", () =>
    Effect.gen(function*() {
      const { send, url } = yield* serve(empty)
      const shown = (text: string) =>
        Effect.map(send(HttpClientRequest.put(url), { [HttpFence.header]: text }), ({ status }) => status)
      const right = `"1838308912704512000";key="ledger%2F2026";owner="7d4a07c83d06db87f4c026c991468866";backend="redis"`
      assert.strictEqual(yield* shown(right), 204)
      assert.strictEqual(yield* shown(right.replace("000\"", "001\"")), 204)
      assert.strictEqual(yield* shown(right), 412)
      for (const text of ["", "42", `"x";key="k";owner="a";backend="b"`, `"1";key="%E0%A4%A";owner="a";backend="b"`]) {
        assert.strictEqual(yield* shown(text), 400, text)
      }
    }))

  it.live("the resource option decides which resource a request is for", () =>
    Effect.gen(function*() {
      const { context, url } = yield* serve(empty, { resource: () => "one for all" })
      const put = (value: bigint, key: string) =>
        Effect.flatMap(leaseWith(value), (lease) => HttpFence.client(lease, key)).pipe(
          Effect.flatMap((client) => client.put(url)),
          Effect.provideContext(context)
        )
      yield* put(2n, "a")
      const refusal = yield* Effect.flip(put(1n, "b"))
      assert(refusal instanceof Fence.FenceRejected)
      assert.strictEqual(refusal.resource, "one for all")
    }))

  it.live("a FenceRejected from inside the handler is an ordinary server error", () =>
    Effect.gen(function*() {
      const inner = Fence.reject("another", older, seen)
      const { send, url } = yield* serve(inner)
      const header = `"9";key="k";owner="a";backend="redis"`
      const { status } = yield* send(HttpClientRequest.put(url), { [HttpFence.header]: header })
      assert.strictEqual(status, 500)
    }))
})
