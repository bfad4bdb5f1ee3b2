/** Restarts of a real server. On the test clock, the restart guard ends only when a test advances that clock. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Option, Result } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Memcached from "effect-lock/layers/Memcached"
import { TestClock } from "effect/testing"
import { prepare } from "../../../src/cli/verify/verification.ts"
import { jobRecordPrefix, ticketPrefix } from "../../../src/internal/common/names/names.ts"
import { type Operations, operationsWith } from "../../support/backends/operations.ts"
import { logged } from "../../support/logged.ts"
import { memcachedServer } from "../../support/servers/MemcachedServer.ts"
import { tcpServer } from "../../support/servers/respServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { inTime, until } from "../../support/until.ts"
import { hold } from "../redis/holders.ts"

const host = "127.0.0.1"
const operations = operationsWith({ ttl: 30_000, budget: "1 hour" })
const open = (port: number) => Effect.map(Memcached.make({ host, port }), operations)

/** The first answer of a reachable server: `Acquired`, `Held`, or the milliseconds for which the guard refuses. */
const outcomeOf = (locks: Operations, changes?: Parameters<Operations["attemptOutcome"]>[1]) => {
  const attempt = Effect.catch(
    locks.attemptOutcome(crypto.randomUUID(), changes),
    ({ reason }) => Effect.succeed(reason._tag === "Throttled" ? Option.getOrThrow(reason.retryAfter) : undefined)
  )
  return Effect.map(
    until("the server answers", attempt, (outcome) => outcome !== undefined),
    (outcome) => Duration.isDuration(outcome) ? Duration.toMillis(outcome) : outcome
  )
}

/** A server that answers `stats` with these lines, and grants every lock. */
const serverWithStats = (stats: string) =>
  tcpServer((bytes, peer) => {
    const end = bytes.indexOf("\r\n")
    if (end < 0) return 0
    const line = bytes.toString("latin1", 0, end).trim()
    const settings = "STAT evictions off\r\nEND\r\n"
    const answers: Record<string, string> = { "mn": "MN\r\n", "version": "VERSION 1.6.18\r\n", stats }
    if (line.startsWith("mg ")) peer.say("VA 0 c1 t9 W\r\n\r\n")
    else if (line.startsWith("{")) peer.say("HD c2\r\n")
    else if (!line.startsWith("ms ")) peer.say(answers[line] ?? settings)
    return end + 2
  })

describe("the restart guard", () => {
  it.effect.each(
    [
      ["STAT uptime 2\r\nEND\r\n", 30_000, 30_000],
      ["STAT uptime 32\r\nEND\r\n", 30_000, 1000],
      ["STAT uptime 33\r\nEND\r\n", 30_000, "Acquired"],
      ["STAT uptime 2\r\nEND\r\n", 3_600_000, 60_000],
      ["STAT uptime 63\r\nEND\r\n", 3_600_000, "Acquired"],
      ["ERROR\r\n", 30_000, 30_000]
    ] as const
  )(
    "counts only the uptime that is certain, and lasts a minute at most: %j",
    ([stats, ttl, expected]) =>
      Effect.gen(function*() {
        const locks = yield* open((yield* serverWithStats(stats)).port)
        assert.strictEqual(yield* outcomeOf(locks, { ttl }), expected)
      })
  )

  it.effect("lets a job's record and a ticket be stored", () =>
    Effect.gen(function*() {
      const locks = yield* open((yield* serverWithStats("STAT uptime 2\r\nEND\r\n")).port)
      for (const prefix of [jobRecordPrefix, ticketPrefix]) yield* locks.acquire("a", { key: `${prefix}k` })
    }))
})

describe.skipIf(!isInstalled("memcached"))("a restart", { concurrent: true }, () => {
  it.live("stops the holder before its regular renewal", () =>
    Effect.gen(function*() {
      const server = yield* memcachedServer()
      const holder = yield* hold(yield* Memcached.make(server.options), "lock", "k")
      yield* server.kill
      yield* server.start
      yield* holder.untilLost
    }))

  it.live("keeps a new process waiting while a holder that hears nothing trusts its lease, and it logs why", () =>
    Effect.gen(function*() {
      const [server, ttl] = [yield* memcachedServer(), 3000]
      const logAfterRestart = Effect.gen(function*() {
        const key = crypto.randomUUID()
        const sentAt = performance.now()
        yield* operations(yield* Memcached.make(server.options)).acquire("holder", { key, ttl })
        yield* server.kill
        yield* server.start
        const options = { ttl, wait: "2 minutes", outageBudget: 0, operationTimeout: 700 } as const
        const { lines, result } = yield* Lock.guard(Effect.sync(() => performance.now()), key, options).pipe(
          Effect.retry({ while: ({ _tag }) => _tag === "LockBackendError", times: 20 }),
          Effect.provide(Memcached.layer({ host, port: server.port })),
          logged
        )
        assert.isAtLeast(Result.getOrThrow(result) - sentAt, ttl)
        return lines.join()
      })
      // After a stall, the server may have run for a whole ttl before the process connects. Then nothing is logged.
      const warning = /unavailable for .*has just started.*restartGuard: false/
      yield* until("the process logs why it waits", Effect.scoped(logAfterRestart), (log) => warning.test(log))
    }))

  it.effect("delays a waiter for the longest lease that it has seen, and warns once", () =>
    Effect.gen(function*() {
      const server = yield* memcachedServer()
      const other = operations(yield* Memcached.make(server.options))
      const [waiter, bystander] = [yield* open(server.port), yield* open(server.port)]
      yield* other.acquire("holder", { ttl: "1 hour" })
      yield* waiter.inspect()
      yield* TestClock.adjust(2000)
      yield* waiter.expectRefusal("waiter", { ttl: 2000 })
      yield* server.kill
      yield* server.start
      const { lines } = yield* logged(Effect.gen(function*() {
        assert.isNumber(yield* outcomeOf(waiter, { ttl: 2000 }))
        yield* until("it has reconnected", Effect.isSuccess(bystander.inspect()))
        yield* TestClock.adjust(2000)
        assert.strictEqual(yield* outcomeOf(bystander, { key: "other", ttl: 2000 }), "Acquired")
        assert.isNumber(yield* outcomeOf(waiter, { ttl: 2000 }))
      }))
      assert.lengthOf(lines, 1)
      yield* TestClock.adjust(58_000)
      assert.strictEqual(yield* outcomeOf(waiter, { ttl: 2000 }), "Acquired")
    }))

  it.effect("is not waited for with restartGuard=false in a URL", () =>
    Effect.gen(function*() {
      const { url } = yield* memcachedServer()
      for (const [key, layer] of [["a", Memcached.layer({ url })], ["b", FromUrl.layer(url)]] as const) {
        yield* Effect.provide(LockBackend.use((backend) => operations(backend).acquire("a", { key })), layer)
      }
    }))

  it.effect("makes verify wait, and say why", () =>
    Effect.gen(function*() {
      const { port } = yield* memcachedServer()
      const lines: Array<string> = []
      // The server's uptime does not follow the test clock, so both clients must connect before that clock advances.
      const clients = [yield* open(port), yield* open(port)]
      const [guardMillis] = yield* Effect.forEach(clients, (locks) => outcomeOf(locks, { ttl: "1 minute" }))
      assert(typeof guardMillis === "number")
      const nextClient = () => Effect.sync(() => clients.shift()!.backend)
      const verifying = yield* Effect.forkChild(prepare(nextClient, { onWait: (line) => lines.push(line) }))
      yield* until("verify waits", () => lines.length > 0)
      assert.match(lines[0]!, /^waiting .*has just started/)
      assert.isUndefined(verifying.pollUnsafe())
      // Advance only to the end of the wait, because any more would count against the next request's timeout.
      yield* TestClock.adjust(guardMillis + 2000)
      yield* inTime("verify goes on", Fiber.join(verifying))
      assert.lengthOf(lines, 1)
    }))
})
