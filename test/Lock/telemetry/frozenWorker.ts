/**
 * A process that holds a file lock and can be scraped: `frozenWorker.ts DIRECTORY`. It prints its address, the grant and
 * the loss, and keeps serving until it reads a line.
 */
import { NodeHttpServer, NodeRuntime, NodeServices } from "@effect/platform-node"
import { Console, Effect, Layer, Logger, Stdio } from "effect"
import { Lock } from "effect-lock"
import * as FileLock from "effect-lock/layers/File"
import { HttpServer } from "effect/http"
import { createServer } from "node:http"
import { endpoints } from "../../../examples/telemetry/observed.ts"
import { obey } from "../../support/children.ts"

const worker = Effect.fn(function*(next: Effect.Effect<string>) {
  const stdio = yield* Stdio.Stdio
  const [directory = ""] = yield* stdio.args
  const layer = endpoints.pipe(
    Layer.provideMerge(NodeHttpServer.layer(createServer, { host: "127.0.0.1", port: 0 })),
    Layer.provideMerge(FileLock.layer({ directory }))
  )
  yield* HttpServer.addressFormattedWith((address) => Console.log(`serves ${address}`)).pipe(
    Effect.andThen(
      Effect.catchTag(
        Lock.guard(Effect.andThen(Console.log("holds"), Effect.never), "k", {
          ttl: "2 seconds",
          outageBudget: "5 minutes"
        }),
        "LockLost",
        (error) => Console.log(`lost ${error.reason}`)
      )
    ),
    Effect.andThen(next),
    Effect.provide(layer)
  )
})

// Standard output is reserved for messages to the test, and the loss is expected.
const logging = Logger.layer([])

obey(worker).pipe(Effect.provide(Layer.merge(NodeServices.layer, logging)), NodeRuntime.runMain)
