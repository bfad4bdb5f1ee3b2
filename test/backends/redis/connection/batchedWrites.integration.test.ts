/** How our own clients divide their commands into writes. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber } from "effect"
import type { Redis } from "ioredis"
import { createClient } from "redis"
import { make } from "../../../../src/backends/redis/connection/driver.ts"
import { connect } from "../../../../src/backends/redis/connection/ioredis.ts"
import * as NodeRedis from "../../../../src/backends/redis/connection/nodeRedis.ts"
import { immediately } from "../../../support/immediately.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { relayedUrl } from "../../../support/servers/relay.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { until } from "../../../support/until.ts"

it.live.skipIf(!isInstalled("redis-server"))(
  "a lone command is written at once, and the commands behind one in flight are written in batches",
  () =>
    Effect.gen(function*() {
      const link = yield* relayedUrl((yield* redisServer()).url)
      let driver: Redis | undefined
      const client = yield* connect(
        { url: link.url },
        "test",
        (options) => Effect.map(make(options), (made) => driver = made)
      )
      const echo = (text: string) => Effect.forkChild(client.command("ECHO", [text], Duration.minutes(1)), immediately)
      yield* Fiber.join(yield* echo("connects"))
      const socket = driver!.stream

      link.set({ withholdReplies: true })
      const first = yield* echo("first")
      assert.strictEqual(socket.writableCorked, 0)
      yield* Effect.promise(() => new Promise(setImmediate))
      const second = yield* echo("second")
      assert.strictEqual(socket.writableCorked, 1)
      const texts = Array.from({ length: 70 }, (_, index) => String(index))
      const others = yield* Effect.forEach(texts, echo)
      yield* until("the socket is uncorked", () => socket.writableCorked === 0)
      link.heal("arrives")
      assert.deepStrictEqual(yield* Fiber.joinAll([first, second, ...others]), ["first", "second", ...texts])
    })
)

describe.skipIf(!isInstalled("redis-server"))("node-redis", () => {
  const connected = Effect.gen(function*() {
    const { url } = yield* redisServer()
    const drivers: Array<NodeRedis.Connection> = []
    const client = yield* NodeRedis.connect({
      options: () => ({ url }),
      create: (options) => drivers[drivers.length] = createClient(options),
      reloadedTls: []
    })
    const increment = client.command("INCR", ["counter"], Duration.minutes(1))
    yield* client.command("PING", [], Duration.minutes(1))
    // Each command has its own root fiber, so that all of them start in one turn of the event loop.
    const start = (count: number) => Array.from({ length: count }, () => Effect.runFork(increment))
    return { driver: drivers[0]!, increment, start }
  })
  const nextTurn = () => new Promise(setImmediate)

  it.live("gets 32 commands of a burst at once, and all the others one turn later, in their order", () =>
    Effect.gen(function*() {
      const { driver, start } = yield* connected
      const send = driver.sendCommand.bind(driver)
      let sent = 0
      driver.sendCommand = (args) => {
        sent++
        return send(args)
      }
      const fibers = yield* Effect.promise(async () => {
        await nextTurn()
        const burst = start(500)
        assert.strictEqual(sent, 32)
        await nextTurn()
        assert.strictEqual(sent, 500)
        return [...burst, ...start(40)]
      })
      assert.deepStrictEqual(yield* Fiber.joinAll(fibers), fibers.map((_, index) => index + 1))
    }))

  it.live("never sends a lost connection's next batch on another connection", () =>
    Effect.gen(function*() {
      const { driver, increment, start } = yield* connected
      const fibers = start(70)
      driver.destroy()
      const reasons = yield* Effect.forEach(fibers, (fiber) => Effect.flip(Fiber.join(fiber)))
      assert.deepStrictEqual([...new Set(reasons.map(({ _tag }) => _tag))], ["Unreachable"])
      assert.strictEqual(yield* increment, 1)
    }))
})
