/** Locks on a real server, under the fake timers and the leak detection of a test runner. */
import { afterEach, assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import { acquire, inspect } from "effect-lock/promises"
import { fromUrl } from "effect-lock/promises/fromUrl"
import { Redis } from "ioredis"
import * as path from "node:path"
import { vi } from "vitest"
import { make } from "../../src/backends/redis/connection/driver.ts"
import { connect } from "../../src/backends/redis/connection/ioredis.ts"
import { run } from "../support/command.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { urls } from "../support/servers/urls.ts"
import { until } from "../support/until.ts"
import { failure, nameOf, never } from "./calls.ts"

const redis = oncePerFile(redisServer())
const realImmediate = setImmediate

afterEach(() => void vi.useRealTimers())

describe.skipIf(!isInstalled("redis-server"))("on Redis", () => {
  it("callers take turns under fake timers, and a later test's wait ends and its lease is renewed", async () => {
    const { url } = await Effect.runPromise(redis)
    const locks = fromUrl(url, { defaults: { ttl: "5m", operationTimeout: "1m" } })
    vi.useFakeTimers()
    await Promise.all([1, 2].map(() => locks.withLock("k", () => new Promise((resolve) => realImmediate(resolve)))))
    vi.useRealTimers()

    const lock = await acquire(locks, "k", { renewEvery: "100ms" })
    assert.strictEqual(nameOf(await failure(locks.withLock("k", { wait: "20ms" }, never))), "LockContended(WaitOver)")
    const remaining = Effect.promise(async () => (await inspect(locks, "k"))[0]!.remainingMillis!)
    const hasGrown = Effect.zipWith(remaining, Effect.delay(remaining, "5 millis"), (before, after) => after > before)
    await Effect.runPromise(until("the lease is renewed", hasGrown))
    await lock.release().finally(locks.close)
  })

  it("a connection that is lost under fake timers is replaced, so a later test gets its lock", async () => {
    const { port, url } = await Effect.runPromise(redis)
    const locks = fromUrl(url, { defaults: { ttl: "5m", operationTimeout: "1m" } })
    const admin = new Redis(port, "127.0.0.1")
    await Promise.all([locks.withLock("reconnect", () => {}), admin.ping()])
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] })
    await admin.call("CLIENT", "KILL", "TYPE", "normal")
    // The first fake timer is that of the pause before reconnecting.
    while (vi.getTimerCount() === 0) await new Promise(realImmediate)
    vi.useRealTimers()

    assert.strictEqual(await locks.withLock("reconnect", { wait: 0 }, () => "ran"), "ran")
    admin.disconnect()
    await locks.close()
  })

  it.live("commands are sent although Jest has faked nextTick, and so are later ones", () =>
    Effect.gen(function*() {
      const client = yield* connect({ url: (yield* redis).url }, "own", make)
      const ping = client.command("PING", [], Duration.seconds(20))
      yield* ping
      yield* Effect.yieldNow
      const burst = withJestsNextTick(() => [1, 2, 3].map(() => Effect.runPromise(ping)))
      assert.deepStrictEqual(yield* Effect.promise(() => Promise.all(burst)), ["PONG", "PONG", "PONG"])
      assert.strictEqual(yield* ping, "PONG")
    }))
})

/** Jest's fake never calls back. Node's own streams, which pass arguments, keep the real function under Jest. */
const withJestsNextTick = <A>(work: () => A): A => {
  const { nextTick } = process
  const fake = (task: () => void, ...args: ReadonlyArray<unknown>) => args.length > 0 && nextTick(task, ...args)
  process.nextTick = Object.assign(fake, { clock: {} })
  try {
    return work()
  } finally {
    process.nextTick = nextTick
  }
}

const servers = urls.filter(({ scheme }) => ["file", "redis", "postgres"].includes(scheme))

it.live.skipIf(servers.some(({ isInstalled }) => !isInstalled))(
  "Vitest reports no leak for the import, or after close() in memory, on files, Redis and PostgreSQL",
  () =>
    Effect.gen(function*() {
      const LOCK_URLS = ["memory:", ...yield* Effect.forEach(servers, ({ url }) => url)].join(" ")
      const vitest = path.join(import.meta.dirname, "../../node_modules/vitest/vitest.mjs")
      const { code, stderr, stdout } = yield* Effect.promise(() =>
        run(process.execPath, [vitest, "run", "--detectAsyncLeaks"], {
          cwd: path.join(import.meta.dirname, "leaks"),
          env: { LOCK_URLS, NODE_OPTIONS: "--conditions=effect-lock-source" }
        })
      )
      assert.strictEqual(code, 0, stdout + stderr)
      // The fixture leaks one resource on purpose, which shows that the detection works.
      assert.deepStrictEqual((stdout + stderr).match(/\S+(?= leaking in)/g), ["deliberate"])
    })
)
