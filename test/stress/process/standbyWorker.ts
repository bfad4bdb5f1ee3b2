/**
 * A standby for a leader or a job, which prints its token when it takes over: `standbyWorker.ts URL TTL leader|job`.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Console, Effect, Layer, Logger, Option, Stdio } from "effect"
import { Job, Leader, Lock } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { obey } from "../../support/children.ts"

const key = "succession"

const work = Effect.gen(function*() {
  const lease = Option.getOrThrow(yield* Lock.current(key))
  yield* Console.log(`has ${Option.getOrThrow(lease.fencingToken)}`)
  return yield* Effect.never
}).pipe(
  // A slow finalizer, which must end before the next process takes over.
  Effect.ensuring(Effect.andThen(Effect.sleep("20 millis"), Console.log("stopped")))
)

const worker = Effect.fn(function*() {
  const stdio = yield* Stdio.Stdio
  const [url = "", millis = "", kind = ""] = yield* stdio.args
  const ttl = Number(millis)
  yield* Console.log("stands")
  const tick = Job.guard(work, key, { ttl, atMostFor: ttl, atLeastFor: ttl })
  const standing = kind === "job"
    ? Effect.forever(Effect.andThen(tick, Effect.sleep("50 millis")))
    : Leader.run(key, () => work, { ttl })
  return yield* Effect.provide(standing, RedisLock.layer({ url }))
})

// The test reads standard output.
const logging = Layer.succeed(Logger.LogToStderr, true)

obey(worker).pipe(Effect.provide(Layer.merge(NodeServices.layer, logging)), NodeRuntime.runMain)
