/** The real clients of other lock libraries, behind one interface. */
import { type Cause, Effect, Queue, type Scope } from "effect"
import { spawnSync } from "node:child_process"
import * as path from "node:path"
import { Mutex } from "redis-semaphore"
import Redlock from "redlock"
import { startWorker } from "../../../../src/cli/drill/workerProcess.ts"
import { visitor } from "../../../support/backends/redisLocks.ts"

/** Makes one attempt. Returns the effect that releases the lock, or `undefined` if the lock is held. */
export type TryLock = Effect.Effect<Effect.Effect<unknown> | undefined>

/** Connects a library to the server on `port`, for its lock `name`. */
export type Library = (port: number, name: string) => Effect.Effect<TryLock, never, Scope.Scope>

/** No lock expires during a test. */
const ttl = 3_600_000

export const redlock: Library = (port, name) =>
  Effect.map(visitor(port), ({ driver }) => {
    const client = new Redlock([driver], { retryCount: 0 })
    const unlessRefused = (error: Error) => error.name === "LockError" ? undefined : Promise.reject(error)
    return Effect.map(
      Effect.promise(() => client.lock(name, ttl).catch(unlessRefused)),
      (lock) => lock && Effect.promise(() => lock.unlock())
    )
  })

export const redisSemaphore: Library = (port, name) =>
  Effect.map(visitor(port), ({ driver }) =>
    Effect.promise(async () => {
      const mutex = new Mutex(driver, name, { lockTimeout: ttl, acquireTimeout: ttl, acquireAttemptsLimit: 1 })
      return await mutex.tryAcquire() ? Effect.promise(() => mutex.release()) : undefined
    }))

// Debian's package is only for Debian's own Python, which may not be the first on the PATH.
const python = ["/usr/bin/python3", "python3"].find((program) =>
  spawnSync(program, ["-c", "import redis"]).status === 0
)

export const hasRedisPy: boolean = python !== undefined

export const redisPy: Library = Effect.fnUntraced(function*(port, name) {
  const answers = yield* Queue.unbounded<string, Cause.Done>()
  const worker = yield* startWorker([python!, path.join(import.meta.dirname, "redisPyLock.py"), String(port), name], {
    stderr: "inherit",
    onLine: (line) => Queue.offerUnsafe(answers, line)
  })
  yield* Effect.forkScoped(Effect.ensuring(worker.ended, Queue.end(answers)))
  const ask = (line: string) => Effect.andThen(Effect.sync(() => worker.send(line)), Effect.orDie(Queue.take(answers)))
  return Effect.map(ask("try"), (answer) => answer === "taken" ? ask("release") : undefined)
})
