/** Etcd backends whose requests a test can see and change, and helpers that query etcd directly. */
import { NodeHttpClient } from "@effect/platform-node"
import { Context, Duration, Effect, Layer } from "effect"
import * as Etcd from "effect-lock/layers/Etcd"
import { HttpClient, type HttpClientError, HttpClientRequest, HttpClientResponse } from "effect/http"
import { operationsWith } from "./operations.ts"

/** An answer of etcd, as far as tests read it; 64-bit numbers are text. */
export interface Json {
  readonly header: { readonly revision: string; readonly member_id: string }
  readonly ID: string
  readonly TTL: string
  readonly grantedTTL: string
  readonly keys?: ReadonlyArray<string>
  readonly token: string
  readonly leader: string
  readonly leases?: ReadonlyArray<{ readonly ID: string }>
  readonly kvs?: ReadonlyArray<{
    readonly key: string
    readonly value?: string
    readonly lease?: string
    readonly create_revision: string
  }>
}

/** Sees every request before it is sent, and may answer in its place or change the answer. */
export type Intercept = (
  path: string,
  body: object,
  send: Effect.Effect<HttpClientResponse.HttpClientResponse, HttpClientError.HttpClientError>
) => Effect.Effect<HttpClientResponse.HttpClientResponse, HttpClientError.HttpClientError>

const bodyOf = (request: HttpClientRequest.HttpClientRequest): object =>
  request.body._tag === "Uint8Array" ? JSON.parse(new TextDecoder().decode(request.body.body)) : {}

/** A response with this text. */
export const answer = (text: string, status = 200) =>
  HttpClientResponse.fromWeb(HttpClientRequest.get("http://fake"), new Response(text, { status }))

/** A backend with a separate client. `paths` lists its requests so far. */
export const backend = (
  options: Partial<Etcd.Options> & Pick<Etcd.Options, "endpoints">,
  intercept: Intercept = (_path, _body, send) => send
) =>
  Effect.gen(function*() {
    const client = Context.get(yield* Layer.build(NodeHttpClient.layerUndici), HttpClient.HttpClient)
    const paths: Array<string> = []
    const seeing = HttpClient.transform(client, (send, request) => {
      const path = new URL(request.url).pathname.replace("/v3/", "")
      paths.push(path)
      return intercept(path, bodyOf(request), send)
    })
    const service = yield* Etcd.make({ namespace: "test", ...options }).pipe(
      Effect.provideService(HttpClient.HttpClient, seeing)
    )
    return { ...operations(service), paths, sent: () => paths.splice(0) }
  })

/** After this time a step counts as hanging. */
export const budget = Duration.minutes(2)

const operations = operationsWith({ ttl: "10 minutes", budget, unanswered: false })

export const base64 = (text: string): string => Buffer.from(text).toString("base64")

/** One request to etcd itself. */
export const sendToEtcd = (url: string, path: string, body: object, token?: string): Effect.Effect<Json> =>
  Effect.promise((signal) =>
    fetch(`${url}/v3/${path}`, {
      method: "POST",
      signal,
      body: JSON.stringify(body),
      ...(token === undefined ? {} : { headers: { authorization: token } })
    }).then((response): Promise<Json> => response.json() as Promise<Json>)
  )

/** The keys under `prefix`, each with the lease that it is attached to. */
export const keysUnder = (url: string, prefix: string, token?: string) =>
  Effect.map(
    sendToEtcd(url, "kv/range", { key: base64(prefix), range_end: base64(`${prefix}\xff`) }, token),
    (answer): ReadonlyArray<{ key: string; lease: string; revision: string; value: string }> =>
      (answer.kvs ?? []).map((kv) => ({
        key: Buffer.from(kv.key, "base64").toString(),
        value: Buffer.from(kv.value ?? "", "base64").toString(),
        lease: kv.lease ?? "0",
        revision: kv.create_revision
      }))
  )

/** The leases that etcd has. */
export const leases = (url: string): Effect.Effect<ReadonlyArray<string>> =>
  Effect.map(sendToEtcd(url, "lease/leases", {}), (answer) => (answer.leases ?? []).map(({ ID }) => ID))
