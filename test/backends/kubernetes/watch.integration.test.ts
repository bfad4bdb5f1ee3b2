/** Wake-ups on a real API server, whose history for watches begins at its own start. */
import { NodeHttpClient } from "@effect/platform-node"
import { assert, it } from "@effect/vitest"
import { Context, Deferred, Effect, Fiber, Layer, Redacted, Stream } from "effect"
import { HttpClient, HttpClientResponse } from "effect/http"
import * as Kubernetes from "../../../src/layers/Kubernetes.ts"
import { base64, sendToEtcd } from "../../support/backends/etcdLocks.ts"
import { patiently } from "../../support/backends/kubernetesLocks.ts"
import { startKubeApiserver, trusting } from "../../support/servers/KubeApiserver.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

/** The same client, which shows `onText` what each watch receives. */
const tappingWatches = (
  client: HttpClient.HttpClient,
  onText: (text: string) => Effect.Effect<unknown>
): HttpClient.HttpClient =>
  HttpClient.transform(
    client,
    (send, request) =>
      !new Map(request.urlParams).has("watch") ? send : Effect.map(send, (response) => {
        const body = Stream.tap(response.stream, (bytes) => onText(Buffer.from(bytes).toString()))
        return HttpClientResponse.fromWeb(
          request,
          new Response(Stream.toReadableStream(body), { status: response.status })
        )
      })
  )

it.live.skipIf(!isInstalled("kube-apiserver") || !isInstalled("etcd"))(
  "a waiter is woken although the holder's last write is older than the API server's start",
  () =>
    Effect.gen(function*() {
      const { ca, etcd, server, token, url } = yield* startKubeApiserver
      yield* trusting(ca)
      const currentStateSent = yield* Deferred.make<void>()
      const undici = Context.get(yield* Layer.build(NodeHttpClient.layerUndici), HttpClient.HttpClient)
      const client = tappingWatches(
        undici,
        (text) => text.includes("ADDED") ? Deferred.succeed(currentStateSent, undefined) : Effect.void
      )
      const connect = Kubernetes.make({ endpoint: url, kubernetesNamespace: "default", token: Redacted.make(token) })
        .pipe(
          Effect.provideService(HttpClient.HttpClient, client),
          Effect.map(patiently)
        )
      const [holder, waiter] = [yield* connect, yield* connect]
      const { handle } = yield* holder.acquire("holder")
      yield* holder.acquire("other", { key: "other" })
      yield* server.stop
      yield* server.start

      yield* Effect.retry(waiter.expectRefusal("waiter", { willWait: true }), { while: (error) => error.isRetryable })
      // Any other write makes etcd's revision newer than that of the API server's cache of Leases.
      yield* sendToEtcd(etcd.url, "kv/put", { key: base64("noise"), value: "" })
      // A server that has just started throttles watches until its cache is filled.
      const wakeUp = yield* waiter.backend.awaitTurn!({ key: "k", ownerId: "waiter" }).pipe(
        Effect.retry({ while: ({ reason }) => reason._tag === "Throttled" }),
        Effect.forkChild
      )
      yield* Effect.raceFirst(Deferred.await(currentStateSent), Fiber.join(wakeUp))
      assert.isUndefined(wakeUp.pollUnsafe())
      yield* holder.release("holder", handle)
      yield* Fiber.join(wakeUp)
    })
)
