/** The service of docs/http.md with the deposits of the Fastify example, so that both get the same tests. */
import { NodeHttpServer, NodeRuntime } from "@effect/platform-node"
import { Config, Effect, Layer, Schema } from "effect"
import { isLockError, Lock, type LockError } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { HttpRouter } from "effect/http"
import { HttpApi, HttpApiBuilder, HttpApiEndpoint, HttpApiError, HttpApiGroup } from "effect/http-api"
import { createServer } from "node:http"
import { deposit } from "../../examples/fastify/accounts.ts"

const { PORT = 3000, WAIT_MILLIS = 2000 } = process.env

const locks = RedisLock.layerConfig({
  url: Config.Redacted("REDIS_URL"),
  defaults: { wait: Number(WAIT_MILLIS), operationTimeout: "500 millis" }
})

// Never send a lock's error: its message names hosts and holders.
const toHttp = Effect.fnUntraced(function*<E extends LockError>(error: E) {
  if (error._tag === "LockContended") return yield* new HttpApiError.Conflict()
  if (error._tag !== "LockBackendError") return yield* Effect.die(error)
  yield* Effect.logError(error)
  return yield* new HttpApiError.ServiceUnavailable()
})

const api = HttpApi.make("bank").add(
  HttpApiGroup.make("accounts").add(HttpApiEndpoint.post("deposit", "/accounts/:id/deposits", {
    params: { id: Schema.Int },
    payload: Schema.Struct({ amount: Schema.Int }),
    success: Schema.Int,
    error: [HttpApiError.Conflict, HttpApiError.ServiceUnavailable]
  }))
)

const accounts = HttpApiBuilder.group(
  api,
  "accounts",
  (handlers) =>
    handlers.handle(
      "deposit",
      ({ params: { id }, payload: { amount } }) =>
        Lock.tryPromise((signal) => deposit(id, amount, signal)).pipe(
          Effect.orDie,
          Lock.guard(`account/${id}`),
          Effect.catchIf(isLockError, toHttp)
        )
    )
)

HttpRouter.serve(Layer.provide(HttpApiBuilder.layer(api), accounts)).pipe(
  Layer.provide([locks, NodeHttpServer.layer(createServer, { host: "127.0.0.1", port: Number(PORT) })]),
  Layer.launch,
  NodeRuntime.runMain
)
