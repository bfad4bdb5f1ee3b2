/** Each backend's messages for a lock that another process holds, and for a missing server. */
import { NodeHttpClient } from "@effect/platform-node"
import { Effect, Layer, Logger, type Scope } from "effect"
import { Lock, LockBackend, type LockBackendError } from "effect-lock"
import * as Etcd from "effect-lock/layers/Etcd"
import * as Gcs from "effect-lock/layers/Gcs"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import * as Memcached from "effect-lock/layers/Memcached"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { locksOn, postgresClient } from "../../support/backends/sqlClients.ts"
import type { BackendUnderTest, Service } from "../../support/everyBackend.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { saysNothing } from "../../support/servers/connectionFailures.ts"
import { asIfTimed, key, metadata, type Section } from "./Section.ts"

const on = (backend: Service) => Effect.provideService(LockBackend, backend)

/** Refused by a holder in another process. */
export const held = ({ start }: BackendUnderTest): Effect.Effect<Section, unknown, Scope.Scope> =>
  Effect.gen(function*() {
    const make = yield* start
    const [one, two] = [yield* make("app"), yield* make("app")]
    // The first call of each connects, while other tests start their servers.
    const patient = { ttl: "4 minutes", operationTimeout: "1 minute", outageBudget: "5 minutes" } as const
    const refused = Lock.guard(Effect.void, key, { ...patient, wait: 0 }).pipe(
      on(two),
      Effect.retry({ while: (error) => error._tag === "LockBackendError" && error.isRetryable, times: 20 }),
      Effect.flip
    )
    const error = yield* Lock.guard(refused, key, { ...patient, metadata }).pipe(on(one))
    return [["another process has the lock", asIfTimed(error.message)]]
  })

type Absent = (port: number) => Effect.Effect<Service, LockBackendError, Scope.Scope>

// The client must live until the scope closes, not only while the backend is made.
const overHttp = <A, E>(self: Effect.Effect<A, E, Layer.Success<typeof NodeHttpClient.layerUndici> | Scope.Scope>) =>
  Effect.flatMap(Layer.build(NodeHttpClient.layerUndici), (client) => Effect.provideContext(self, client))

const absent: Readonly<Record<string, Absent>> = {
  redis: (port) => Redis.make({ url: `redis://127.0.0.1:${port}` }),
  redlock: (port) => Redlock.make({ nodes: [`redis://127.0.0.1:${port}`] }),
  etcd: (port) => overHttp(Etcd.make({ endpoints: [`http://127.0.0.1:${port}`] })),
  memcached: (port) => Memcached.make({ host: "127.0.0.1", port }),
  gcs: (port) => overHttp(Gcs.make({ bucket: "locks", endpoint: `http://127.0.0.1:${port}` })),
  kubernetes: (port) =>
    overHttp(Kubernetes.make({ endpoint: `http://127.0.0.1:${port}`, kubernetesNamespace: "default" })),
  postgres: (port) => Effect.flatMap(Effect.orDie(postgresClient(port)), (client) => locksOn(client))
}

/** The messages for a closed port, and for a server that accepts the connection and never answers. */
export const unreachable = (name: string): Effect.Effect<Section, unknown, Scope.Scope> =>
  Effect.gen(function*() {
    const make = absent[name]
    if (make === undefined) return []
    const failureAt = (port: number, operationTimeout = 10_000) =>
      Effect.flatMap(
        make(port),
        (backend) =>
          Lock.guardIfAvailable(Effect.void, key, { ttl: "1 minute", operationTimeout }).pipe(
            on(backend),
            Effect.flip,
            Effect.map(({ message }) => asIfTimed(message))
          )
      )
    // On a slow machine another timeout may come first: the core's instead of the backend's, or that of Redlock's
    // connection instead of its request's. Then the call is repeated.
    const isCutOff = (said: string) => name !== "postgres" && said.includes("TimedOut: no answer within")
    const isUnasked = (said: string) => name === "redlock" && said.includes("nothing was sent")
    const silent = failureAt((yield* saysNothing).port, 4000).pipe(
      Effect.repeat({ while: (said) => isCutOff(said) || isUnasked(said), times: 20 })
    )
    return [
      ["no server listens", yield* failureAt(yield* closedPort)],
      ["the server does not answer", yield* silent]
    ] as const
  }).pipe(Effect.provide(Logger.layer([])))
