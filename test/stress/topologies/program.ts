/**
 * A process that increments counters under locks: each line of its input is a `Task`, and any number are under way at
 * once. With the argument `careless` its locks are granted to every caller.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Console, Effect, Exit, Layer, Option, Random, References } from "effect"
import { LockBackend } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { Redis } from "ioredis"
import { readFileSync } from "node:fs"
import { script } from "../../../src/backends/redis/connection/client.ts"
import * as Scripts from "../../../src/backends/redis/lua/lockScripts.ts"
import { type CounterClient, counterClient } from "../../../src/cli/drill/counterClient.ts"
import { hostTime } from "../../../src/cli/drill/time.ts"
import { obey } from "../../support/children.ts"
import { withWatchedLock } from "../../support/watchedLock.ts"
import { changed, mutants } from "./mutants.ts"
import { type Access, key, type Task } from "./task.ts"

// Longer than the first lease of a woken waiter, so the holder must renew it.
const longHold = 2500

const open = ({ options, passwordFile, restartGuard }: Access) => {
  if (passwordFile === undefined) return RedisLock.make({ options, restartGuard })
  const password = () => readFileSync(passwordFile, "utf8")
  const client = new Redis({ ...options, password: password(), replyMapping: "legacy" })
  const poll = () => {
    client.options.password = password()
  }
  client.on("error", () => {})
  client.on("close", poll)
  const end = Effect.sync(() => {
    client.off("close", poll)
    client.disconnect()
  })
  return Effect.andThen(Effect.addFinalizer(() => end), RedisLock.make({ client }))
}

/** Returns whether the write was accepted: the counter server may have seen a larger token. */
const increment = ({ hold }: CounterClient, ttl: number, think: number) =>
  Effect.suspend(() => {
    let wasAccepted = false
    return Effect.scoped(Effect.gen(function*() {
      const askedAt = hostTime()
      const lease = yield* withWatchedLock(key, { ttl, wait: "10 minutes" })
      const { guard, increment, isAccepted, writeLate } = yield* hold(askedAt, lease)
      yield* Effect.catchTag(guard(increment(Effect.sleep(think))), "LockLost", () => writeLate)
      return wasAccepted = yield* isAccepted
    })).pipe(
      // The write counts even if the release then finds the lock gone.
      Effect.catchTag("LockLost", () => Effect.succeed(wasAccepted))
    )
  })

const perform = (task: Task) =>
  Effect.gen(function*() {
    const { increments, name, socket, ttl } = task
    const counter = yield* counterClient(socket, name, ttl)
    const longOne = task.isShort ? -1 : yield* Random.nextIntBetween(0, 2 * increments)
    let done = 0
    // After an error that is not retryable, the program opens a new backend.
    const session = Effect.scoped(Effect.gen(function*() {
      const backend = yield* Effect.suspend(() => open(task.access))
      while (done < increments) {
        const think = done === longOne ? longHold : yield* Random.nextIntBetween(2, 12)
        const exit = yield* Effect.exit(
          Effect.provideService(increment(counter, ttl, think), LockBackend, backend)
        )
        if (Exit.isSuccess(exit)) {
          if (exit.value) done++
          continue
        }
        const error = Option.getOrThrow(Exit.findErrorOption(exit))
        const why = error._tag === "LockBackendError" ? `${error.operation} ${error.reason._tag}` : error._tag
        counter.send({ tag: "failed", why })
        if (error._tag === "LockBackendError" && !error.isRetryable) return
      }
    }))
    const exit = yield* Effect.exit(Effect.repeat(session, { while: () => done < increments }))
    counter.send({ tag: "finished", left: Exit.isSuccess(exit) ? [] : [String(exit.cause)] })
    yield* counter.close
  }).pipe(Random.withSeed(task.seed))

const program = Effect.fn(function*(next: Effect.Effect<string>) {
  if (process.argv[2] === "careless") {
    Object.assign(Scripts.acquire, script(changed(mutants[0]).acquire!))
  }
  yield* Console.log("ready")
  for (;;) {
    const task: Task = JSON.parse(yield* next)
    yield* Effect.forkChild(perform(task))
  }
})

// Losses are counted here, so the library's warnings would only send them again.
const logging = Layer.succeed(References.MinimumLogLevel, "Error")

obey(program).pipe(Effect.provide(Layer.merge(NodeServices.layer, logging)), NodeRuntime.runMain)
