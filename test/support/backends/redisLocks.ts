/** A backend on a real server, short forms of its operations, and a direct client of the server. */
import { assert } from "@effect/vitest"
import { type Cause, Duration, Effect, Exit, Option, type Scope } from "effect"
import type { LockBackend } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import { Redis as Driver } from "ioredis"
import type { Acquired, Held } from "../../../src/LockBackend.ts"
import { redisServer } from "../servers/RedisServer.ts"

export { isInstalled } from "../servers/ServerProcess.ts"

export const budget = Duration.minutes(1)
/** Longer than `until` and `inTime` wait, so neither succeeds by a lease's expiry, and within Redlock's `maxTtl`. */
export const ttl = Duration.minutes(4)

/** A direct client, for inspecting and changing the server. */
export const visitor = (port: number, login: { readonly username?: string; readonly password?: string } = {}) =>
  Effect.map(
    Effect.acquireRelease(
      Effect.sync(() => {
        const driver = new Driver({ port, host: "127.0.0.1", ...login })
        driver.on("error", () => {})
        return driver
      }),
      (driver) => Effect.sync(() => driver.disconnect())
    ),
    (driver) => {
      const call = (name: string, ...args: ReadonlyArray<string | number>) =>
        Effect.promise(() => driver.call(name, ...args) as Promise<unknown>)
      return {
        driver,
        call,
        keys: Effect.map(call("KEYS", "*"), (keys) => (keys as Array<string>).sort()),
        /** How often scripts ran so far. */
        scripts: Effect.map(call("INFO", "commandstats"), (text) => {
          const calls = (name: string) =>
            Number(new RegExp(`cmdstat_${name}:calls=(\\d+)`).exec(String(text))?.[1] ?? 0)
          return calls("evalsha") + calls("eval")
        })
      }
    }
  )

/**
 * Records the wake-ups that a server publishes. The result returns the owner ids woken so far. Unlike the two-second
 * reservation that comes with a wake-up, this record outlasts a stall.
 */
export const recordWakeUps = Effect.fnUntraced(function*(port: number) {
  const { driver } = yield* visitor(port)
  const owners: Array<string> = []
  driver.on("pmessage", (_pattern, _channel, message) => owners.push(message.split("|")[0]!))
  yield* Effect.promise(() => driver.psubscribe("*"))
  // The reply follows every message that was published before it.
  return Effect.map(Effect.promise(() => driver.ping()), () => [...owners])
})

/** A server, its visitor, and backends on it. */
export const start = (...args: ReadonlyArray<string>) =>
  Effect.gen(function*() {
    const server = yield* redisServer(...args)
    return {
      server,
      visitor: yield* visitor(server.port),
      open: (options?: Partial<Redis.Options>): Effect.Effect<Verbs, never, Scope.Scope> =>
        Effect.map(Effect.orDie(Redis.make({ url: server.url, ...options } as Redis.Options)), verbs)
    }
  })

export type Verbs = ReturnType<typeof verbs>

/** The operations of a backend, on the key `k` unless another is named. */
export const verbs = (backend: LockBackend["Service"]) => verbsWithin(budget, backend)

/** The same with another budget. */
export const verbsWithin = (budget: Duration.Duration, backend: LockBackend["Service"]) => {
  const tryAcquire = (ownerId: string, options?: Partial<Parameters<typeof backend.tryAcquire>[0]>) =>
    backend.tryAcquire({ key: "k", ownerId, ttl, metadata: {}, willWait: false, budget, ...options })
  const release = (ownerId: string, options?: Partial<Parameters<typeof backend.release>[0]>) =>
    backend.release({ key: "k", ownerId, handle: Option.none(), unanswered: false, budget, ...options })
  return {
    backend,
    tryAcquire,
    acquire: (ownerId: string, options?: Partial<Parameters<typeof backend.tryAcquire>[0]>) =>
      Effect.map(tryAcquire(ownerId, options), granted),
    queue: (ownerId: string, options?: Partial<Parameters<typeof backend.tryAcquire>[0]>) =>
      Effect.map(tryAcquire(ownerId, { willWait: true, ...options }), refused),
    renew: (ownerId: string, handle: string, options?: Partial<Parameters<typeof backend.renew>[0]>) =>
      backend.renew({ key: "k", ownerId, ttl, handle, budget, ...options }),
    release,
    awaitTurn: (ownerId: string) => {
      assert(backend.awaitTurn !== undefined)
      return backend.awaitTurn({ key: "k", ownerId })
    },
    holder: Effect.map(backend.inspect({ key: "k", budget }), (holders) => holders[0]?.ownerId),
    break: (ownerId: string, now: boolean) => {
      assert(backend.break !== undefined)
      return backend.break({ key: "k", ownerId, now, budget })
    }
  }
}

export const granted = (reply: Acquired | Held): Acquired => {
  assert(reply._tag === "Acquired", reply._tag === "Held" ? `held by ${reply.holders[0]?.ownerId}` : "")
  return reply
}
export const refused = (reply: Acquired | Held): Held => {
  assert(reply._tag === "Held", "it was acquired")
  return reply
}
export const tokenOf = (reply: Acquired): bigint => Option.getOrThrow(reply.fencingToken)

export const failureOf = <A, E, R>(self: Effect.Effect<A, E, R>) =>
  Effect.map(Effect.exit(self), (exit): E => {
    assert(Exit.isFailure(exit), "it succeeded")
    return Option.getOrThrow(Exit.findErrorOption(exit as Exit.Exit<A, E> & { readonly cause: Cause.Cause<E> }))
  })
