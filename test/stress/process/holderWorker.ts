/**
 * A process that holds a lock and follows commands: `holderWorker.ts DIRECTORY KEY TTL BLOCKING`.
 *
 * - `check`: prints the result of `lease.check`, releases the lock, prints `released`, and exits.
 * - `exit`: ends at once, with the lease held and no finalizer run.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Console, Effect, Layer, Logger, Option, References, Stdio } from "effect"
import * as FileLock from "effect-lock/layers/File"
import { obey } from "../../support/children.ts"
import { withWatchedLock } from "../../support/watchedLock.ts"

const worker = Effect.fn(function*(next: Effect.Effect<string>) {
  const stdio = yield* Stdio.Stdio
  const [directory = "", key = "", ttlMillis = "", blocking] = yield* stdio.args
  const hold = Effect.gen(function*() {
    const lease = yield* withWatchedLock(key, { ttl: Number(ttlMillis), outageBudget: "4 minutes" })
    yield* Console.log(`holds ${Option.getOrThrow(lease.fencingToken)} ${lease.ownerId}`)
    const order = yield* next
    if (order === "exit") return yield* Effect.sync(() => process.exit(0))
    const checked = yield* lease.check.pipe(
      Effect.as("trusted"),
      Effect.catchTag("LockLost", (error) => Effect.succeed(error.reason))
    )
    yield* Console.log(`checked ${checked}`)
  })
  yield* hold.pipe(Effect.scoped, Effect.provide(FileLock.layer({ directory, blocking: blocking === "true" })))
  yield* Console.log("released")
})

// The test reads standard output, and causes the losses that the library would warn of.
const logging = Layer.merge(Layer.succeed(Logger.LogToStderr, true), Layer.succeed(References.MinimumLogLevel, "Error"))

obey(worker).pipe(Effect.provide(Layer.merge(NodeServices.layer, logging)), NodeRuntime.runMain)
