/** A backend on a real server, the defaults of its operations, and a direct client of the server. */
import { Duration, Effect, type Scope } from "effect"
import * as Redis from "effect-lock/layers/Redis"
import { Redis as Driver } from "ioredis"
import { redisServer } from "../servers/RedisServer.ts"
import { type Operations, operationsWith } from "./operations.ts"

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
      open: (options?: Partial<Redis.Options>): Effect.Effect<Operations, never, Scope.Scope> =>
        Effect.map(Effect.orDie(Redis.make({ url: server.url, ...options } as Redis.Options)), operations)
    }
  })

/** The operations of a backend on Redis or SQL. A release is not for an unanswered attempt unless the test says so. */
export const operations = operationsWith({ ttl, budget, unanswered: false })
