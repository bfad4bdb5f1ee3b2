/** Wake-ups on a real API server, whose history for watches begins at its own start. */
import { NodeHttpClient } from "@effect/platform-node"
import { assert, it } from "@effect/vitest"
import { Context, Deferred, Effect, Fiber, Layer, Redacted } from "effect"
import { HttpClient } from "effect/http"
import * as Kubernetes from "../../../src/layers/Kubernetes.ts"
import { startKubeApiserver, trusting } from "../../support/servers/KubeApiserver.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { grant, patiently, refused, release } from "./kubernetesLocks.ts"

it.live.skipIf(!isInstalled("kube-apiserver") || !isInstalled("etcd"))(
  "a waiter is woken although the holder's last write is older than the API server's start",
  () =>
    Effect.gen(function*() {
      const { ca, server, token, url } = yield* startKubeApiserver
      yield* trusting(ca)
      const watchWithoutVersion = yield* Deferred.make<void>()
      const client = Context.get(yield* Layer.build(NodeHttpClient.layerUndici), HttpClient.HttpClient).pipe(
        HttpClient.tap(({ request }) => {
          const query = new Map(request.urlParams)
          return query.has("watch") && !query.has("resourceVersion")
            ? Deferred.succeed(watchWithoutVersion, undefined)
            : Effect.void
        })
      )
      const connect = Kubernetes.make({ endpoint: url, kubernetesNamespace: "default", token: Redacted.make(token) })
        .pipe(
          Effect.provideService(HttpClient.HttpClient, client),
          Effect.map((made) => ({ backend: patiently(made) }))
        )
      const [holder, waiter] = [yield* connect, yield* connect]
      const { handle } = yield* grant(holder, "holder")
      yield* grant(holder, "other", { key: "other" })
      yield* server.stop
      yield* server.start

      yield* Effect.retry(refused(waiter, "waiter", { willWait: true }), { while: (error) => error.isRetryable })
      // A server that has just started throttles watches until its cache is filled.
      const wakeUp = yield* waiter.backend.awaitTurn!({ key: "k", ownerId: "waiter" }).pipe(
        Effect.retry({ while: ({ reason }) => reason._tag === "Throttled" }),
        Effect.forkChild
      )
      yield* Effect.raceFirst(Deferred.await(watchWithoutVersion), Fiber.join(wakeUp))
      assert.isUndefined(wakeUp.pollUnsafe())
      yield* release(holder, "holder", handle)
      yield* Fiber.join(wakeUp)
    })
)
