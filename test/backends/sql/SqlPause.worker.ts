/**
 * A holder that pauses until it reads a line, and then writes to PostgreSQL: `worker.ts LOCATION bare|fenced|inside`. With
 * `inside` it pauses in its guarded transaction. It prints the transaction's outcome.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Console, Effect, Layer, Logger, Stdio } from "effect"
import { LockBackend } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import { clientOf, locksOn, on } from "../../support/backends/sqlClients.ts"
import { obey } from "../../support/children.ts"
import { withWatchedLock } from "../../support/watchedLock.ts"

const worker = Effect.fn(function*(next: Effect.Effect<string>) {
  const stdio = yield* Stdio.Stdio
  const [location = "", kind = ""] = yield* stdio.args
  const client = yield* clientOf("postgres", location, 10_000)
  const backend = yield* locksOn(yield* clientOf("postgres", location, 0))
  const lease = yield* Effect.provideService(withWatchedLock("k", { ttl: "1500 millis" }), LockBackend, backend)
  const fenced = Sql.fenced(lease, { idleLimit: "1500 millis" })
  const stands = Effect.andThen(Console.log("stands"), next)
  const write = client`INSERT INTO notes (note) VALUES ('late')`
  const transaction = kind === "inside"
    ? fenced(Effect.andThen(stands, write))
    : Effect.andThen(stands, kind === "fenced" ? fenced(write) : client.withTransaction(write))
  yield* on(client)(transaction).pipe(
    Effect.as("committed"),
    Effect.catch((error) => Effect.succeed(error._tag === "LockLost" ? `LockLost ${error.reason}` : error._tag)),
    Effect.flatMap(Console.log)
  )
})

// Log lines would mix with its answers.
const services = Layer.merge(NodeServices.layer, Logger.layer([]))

obey(worker).pipe(Effect.scoped, Effect.provide(services), NodeRuntime.runMain)
