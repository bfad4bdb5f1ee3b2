/** Helpers for the tests of S3, DynamoDB, Azure Blob, MongoDB and NATS. */
import { Context, Effect, Layer, Logger, Redacted, type Scope } from "effect"
import { Lock, LockBackend, type LockBackendError } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Nats from "effect-lock/layers/Nats"
import { createServer, type IncomingMessage, type ServerResponse } from "node:http"
import type { AddressInfo } from "node:net"
import { inspect } from "node:util"
import type { ServerProcess } from "../servers/ServerProcess.ts"
import { isOldNats, nats, natsAdmin, secret } from "../servers/stores.ts"

export type Made = Effect.Effect<LockBackend["Service"], LockBackendError, Scope.Scope>

/** A backend with a separate client, as in another process. */
export const backendAt = (url: string, namespace?: string): Made =>
  Effect.map(Layer.build(FromUrl.layer(Redacted.make(url), { namespace })), Context.get(LockBackend))

/** For a busy machine. */
export const patient = { ttl: "5 minutes", operationTimeout: "1 minute" } as const

/** The result of one attempt: `granted`, or the error's message. */
export const tried = (made: Made, key = "k", operationTimeout = 60_000): Effect.Effect<string> =>
  Effect.succeed("granted").pipe(
    Lock.guard(key, { ...patient, operationTimeout, wait: 0, outageBudget: 0 }),
    Effect.provideServiceEffect(LockBackend, made),
    reported
  )

/** The message of an effect's error. Dies if the error contains a secret anywhere. */
export const reported = (
  self: Effect.Effect<string, { readonly message: string }, Scope.Scope>
): Effect.Effect<string> =>
  self.pipe(
    Effect.scoped,
    Effect.catch((error) => {
      const all = `${error.message} ${JSON.stringify(error)} ${inspect(error, { depth: 20, customInspect: false })}`
      const leaks = ["s3cr3t", btoa(secret), "sig="].some((part) => all.includes(part))
      return leaks ? Effect.die(`a secret is shown: ${all}`) : Effect.succeed(error.message)
    }),
    Effect.provide(Logger.layer([]))
  )

/** The port of a server for the answers that no emulator gives. */
export const answering = (answer: (response: ServerResponse, request: IncomingMessage, body: string) => void) =>
  Effect.gen(function*() {
    const server = createServer((request, response) => {
      let body = ""
      request.on("data", (chunk) => body += chunk).on("end", () => answer(response, request, body))
    })
    yield* Effect.acquireRelease(
      Effect.callback<void>((resume) => void server.listen(0, "127.0.0.1", () => resume(Effect.void))),
      () => Effect.sync(() => server.close().closeAllConnections())
    )
    return (server.address() as AddressInfo).port
  })

/** An administrator's connection to NATS. */
export const natsClient = (...ports: ReadonlyArray<number>) =>
  Effect.acquireRelease(
    Effect.promise(async () =>
      (await import("@nats-io/transport-node")).connect({
        ...natsAdmin(0),
        servers: ports.map((port) => natsAdmin(port).servers),
        maxReconnectAttempts: -1
      })
    ),
    (client) => Effect.promise(() => client.close())
  )

/** Changes the stream information that this connection receives. */
export const rewriteStreamInfo = (
  client: Effect.Success<ReturnType<typeof natsClient>>,
  change: (info: { config: { num_replicas: number }; cluster?: object }) => void
): void => {
  const request = client.request.bind(client)
  client.request = async (subject, ...rest) => {
    const answer = await request(subject, ...rest)
    const info = subject.startsWith("$JS.API.STREAM.INFO.") ? answer.json<Parameters<typeof change>[0]>() : undefined
    if (info?.config === undefined) return answer
    change(info)
    return Object.defineProperty(answer, "data", { value: new TextEncoder().encode(JSON.stringify(info)) })
  }
}

/**
 * A backend on a cluster. A cluster that the layer would refuse, such as Debian 12's, is made to report one replica.
 */
export const onNatsCluster = (servers: ReadonlyArray<ServerProcess>): Made => {
  const ports = servers.map(({ port }) => port)
  if (!isOldNats()) return backendAt(nats.url(0).replace(":0/", `:${ports.join(",127.0.0.1:")}/`))
  return Effect.flatMap(natsClient(...ports), (client) => {
    rewriteStreamInfo(client, ({ config }) => config.num_replicas = 1)
    return Nats.make({ client, bucket: "locks" })
  })
}

/** DynamoDB's description of a table for locks. */
export const table = {
  KeySchema: [{ AttributeName: "name", KeyType: "HASH" }],
  AttributeDefinitions: [{ AttributeName: "name", AttributeType: "S" }]
}
