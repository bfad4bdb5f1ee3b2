/**
 * A process with many callers of one lock: `worker.ts PORT CALLERS ROUNDS TTL`, times in milliseconds.
 *
 * Its journal is a list on the same server.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Effect, Stdio } from "effect"
import { LockBackend } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { Redis } from "ioredis"
import { obey } from "../../support/children.ts"
import { journalRounds } from "../../support/journalRounds.ts"

const worker = Effect.fn(function*(next: Effect.Effect<string>) {
  const stdio = yield* Stdio.Stdio
  const [port = "", callers = "", rounds = "", ttl = ""] = yield* stdio.args
  const journal = yield* Effect.acquireRelease(
    Effect.sync(() => new Redis(Number(port), "127.0.0.1")),
    (driver) => Effect.sync(() => driver.disconnect())
  )
  const write = (what: string) => Effect.promise(() => journal.rpush("journal", what))
  const backend = yield* RedisLock.make({ url: `redis://127.0.0.1:${port}` })
  const options = { ttl: Number(ttl), wait: "60 seconds" } as const
  yield* journalRounds(next, { callers: Number(callers), rounds: Number(rounds), options }, write).pipe(
    Effect.provideService(LockBackend, backend)
  )
})

obey(worker).pipe(Effect.scoped, Effect.provide(NodeServices.layer), NodeRuntime.runMain)
