import { assert, describe, it, vi } from "@effect/vitest"
import { Clock, Duration, Effect, Exit, Fiber, Latch, Scope } from "effect"
import { TestClock } from "effect/testing"
import { Redis as Driver } from "ioredis"
import { Socket } from "node:net"
import { script } from "../../../../src/backends/redis/connection/client.ts"
import { connect } from "../../../../src/backends/redis/connection/ioredis.ts"
import { failureOf } from "../../../support/backends/operations.ts"
import { isInstalled, start } from "../../../support/backends/redisLocks.ts"
import { immediately } from "../../../support/immediately.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { relay } from "../../../support/servers/relay.ts"
import { inTime, until } from "../../../support/until.ts"

const timeout = Duration.minutes(1)
const echo = script("return {KEYS[1], ARGV[1]}")

/** Returns a function that counts this process's writes to `port` since its last call. */
const writesTo = (port: number) =>
  Effect.map(
    Effect.acquireRelease(
      Effect.sync(() => {
        let count = 0
        const spies = (["_write", "_writev"] as const).map((name) => {
          const write = Socket.prototype[name] as (...args: ReadonlyArray<unknown>) => void
          return vi.spyOn(Socket.prototype, name).mockImplementation(
            function(this: Socket, ...args: Array<unknown>) {
              if (this.remotePort === port) count++
              write.apply(this, args)
            }
          )
        })
        const poll = () => {
          const found = count
          count = 0
          return found
        }
        return { poll, spies }
      }),
      ({ spies }) => Effect.sync(() => spies.forEach((spy) => spy.mockRestore()))
    ),
    ({ poll }) => poll
  )

/** Sends a SUBSCRIBE that gets no reply. The returned fiber ends with its failure. */
const unansweredSubscription = Effect.fnUntraced(function*(port: number) {
  const sent = yield* Latch.make()
  const gateway = yield* relay(port, {
    onPiece: (piece) => {
      if (!piece.includes("unanswered")) return
      gateway.set({ withholdReplies: true })
      sent.openUnsafe()
    }
  })
  const client = yield* connect({ url: `redis://127.0.0.1:${gateway.port}` }, "port-test")
  const subscribing = yield* Effect.forkScoped(failureOf(client.subscribe("unanswered", () => {}, () => {})))
  yield* inTime("SUBSCRIBE is sent", sent.await)
  return subscribing
})

describe.skipIf(!isInstalled("redis-server"))("the client port", () => {
  it.live("a new connection is kept if a command has spent its time waiting for it, until it is silent itself", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      const gateway = yield* relay(server.port, {
        onPiece: (piece) => void (piece.includes("ECHO") && gateway.set({ withholdReplies: true }))
      })
      const clock = yield* TestClock.make()
      const connecting = connect({ url: `redis://127.0.0.1:${gateway.port}` }, "port-test")
      const client = yield* Effect.provideService(connecting, Clock.Clock, clock)
      gateway.set({ withholdRequests: true })
      const late = yield* Effect.forkChild(Effect.flip(client.command("ECHO", ["a"], Duration.seconds(2))), immediately)
      yield* clock.adjust("1900 millis")
      gateway.heal("arrives")
      yield* until("the connection is ready", () => client.isReady())
      yield* clock.adjust("100 millis")
      assert.strictEqual((yield* Fiber.join(late))._tag, "TimedOut")
      assert.isTrue(client.isReady())

      const next = yield* Effect.forkChild(Effect.flip(client.command("ECHO", ["b"], Duration.seconds(2))), immediately)
      yield* clock.adjust("2 seconds")
      assert.strictEqual((yield* Fiber.join(next))._tag, "TimedOut")
      yield* until("the connection is dropped", () => !client.isReady())
    }))

  it.live("the client connects at the first command, and counts its connections", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      const client = yield* connect({ url: server.url }, "port-test")
      assert.strictEqual(client.endpoint, `127.0.0.1:${server.port}`)
      assert.strictEqual(client.connections(), 0)
      assert.isFalse(client.isReady())
      assert.deepStrictEqual(yield* client.run(echo, ["k"], ["a"], timeout), ["k", "a"])
      assert.strictEqual(client.connections(), 1)
      assert.isTrue(client.isReady())
      assert.match(String(yield* visitor.call("CLIENT", "LIST")), /name=port-test/)
      yield* server.kill
      yield* server.start
      yield* until(
        "a call succeeds again",
        Effect.match(client.command("PING", [], timeout), { onSuccess: () => true, onFailure: () => false })
      )
      assert.strictEqual(client.connections(), 2)
    }))

  it.live("the client answers all commands that were sent before it had connected", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      const client = yield* connect({ url: server.url }, "port-test")
      const answers = yield* Effect.forEach(
        Array.from({ length: 200 }, (_, index) => String(index)),
        (index) => client.run(echo, ["k"], [index], timeout),
        { concurrency: "unbounded" }
      )
      assert.deepStrictEqual(answers, answers.map((_, index) => ["k", String(index)]))
    }))

  it.live("the client writes the first command of an event-loop turn at once, and the others in batches of 32", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      const client = yield* connect({ url: server.url }, "port-test")
      const run = (index: number) => client.run(echo, ["k"], [String(index)], timeout)
      yield* run(0)
      const writes = yield* writesTo(server.port)
      for (const [commands, expected] of [[1, 1], [2, 2], [33, 2], [34, 3], [100, 5], [1, 1]] as const) {
        const answers = yield* Effect.all(Array.from({ length: commands }, (_, index) => run(index)), {
          concurrency: "unbounded"
        })
        assert.deepStrictEqual([answers.length, writes()], [commands, expected])
      }
    }))

  it.live("a subscriber is notified when the command connection reconnects", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      const client = yield* connect({ url: server.url }, "port-test")
      yield* client.command("PING", [], timeout)
      let notified = 0
      yield* client.subscribe("c", () => {}, () => notified++)
      yield* visitor.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
      yield* until("the subscriber is notified", () => notified === 1)
      assert.strictEqual(client.connections(), 2)
    }))

  it.live("several calls of resubscribe cause one reconnect, and the delay grows each time", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      const client = yield* connect({ url: server.url }, "port-test")
      const received: Array<string> = []
      let reconnects = 0
      yield* client.subscribe("c", (message) => received.push(message), () => reconnects++)
      const pauses: Array<number> = []
      for (let time = 0; time < 5; time++) {
        const from = performance.now()
        for (let often = 0; often < 3; often++) client.resubscribe(time > 0)
        yield* until("it is back", () => reconnects === time + 1)
        pauses.push(performance.now() - from)
      }
      assert.isAbove(pauses[4]!, 50 * 2 ** 4 - 20)
      yield* visitor.call("PUBLISH", "c", "one")
      yield* until("the message arrives", () => received.length === 1)
      assert.strictEqual(reconnects, 5)
    }))

  it.live("a subscription receives messages, reports reconnects, and ends with its scope", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      const client = yield* connect({ url: server.url }, "port-test")
      const received: Array<string> = []
      let reconnects = 0
      const listening = Effect.map(visitor.call("PUBSUB", "NUMSUB", "c"), (answer) => (answer as Array<unknown>)[1])
      const scope = yield* Scope.make()
      yield* Scope.provide(client.subscribe("c", (message) => received.push(message), () => reconnects++), scope)
      assert.strictEqual(yield* listening, 1)
      yield* visitor.call("PUBLISH", "c", "one")
      yield* until("the message arrives", () => received.length === 1)
      yield* visitor.call("CLIENT", "KILL", "TYPE", "pubsub")
      yield* until("it is back", () => reconnects === 1)
      yield* visitor.call("PUBLISH", "c", "two")
      yield* until("the message arrives", () => received.length === 2)
      yield* Scope.close(scope, Exit.void)
      yield* until("nobody listens", Effect.map(listening, (count) => count === 0))
      assert.deepStrictEqual([received, reconnects], [["one", "two"], 1])
    }))

  it.live("a subscription that hangs in its handshake is retried over another connection", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      const proxy = yield* faultProxy(server.port)
      const client = yield* connect({ url: `redis://127.0.0.1:${proxy.port}` }, "port-test")
      yield* proxy.blackHole
      const subscribing = yield* Effect.forkChild(
        Effect.eventually(client.subscribe("c", () => {}, () => {})),
        immediately
      )
      yield* until("the handshake has begun", () => proxy.sent() > 0)
      yield* proxy.heal
      yield* inTime("it is confirmed", Fiber.join(subscribing))
    }))

  it.live("an idle subscription with a password outlasts the timeout that ends an unanswered one", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("ACL", "SETUSER", "app", "on", ">secret", "+@all", "~*", "&*")
      const client = yield* connect({ url: `redis://app:secret@127.0.0.1:${server.port}` }, "port-test")
      yield* client.subscribe("idle", () => {}, () => {})
      const connectionId = Effect.map(
        visitor.call("CLIENT", "LIST", "TYPE", "pubsub"),
        (list) => /^id=(\d+) .* user=app /m.exec(String(list))?.[1]
      )
      const before = yield* connectionId
      assert.isDefined(before)
      const unanswered = yield* unansweredSubscription(server.port)
      assert.strictEqual((yield* inTime("it fails", Fiber.join(unanswered)))._tag, "Unreachable")
      assert.strictEqual(yield* connectionId, before)
    }))

  it.live("a layer that closes during an unanswered SUBSCRIBE leaves no timer to keep the process alive", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      const [set, clear] = yield* Effect.acquireRelease(
        Effect.sync(() => [vi.spyOn(globalThis, "setTimeout"), vi.spyOn(globalThis, "clearTimeout")] as const),
        (spies) => Effect.sync(() => spies.forEach((spy) => spy.mockRestore()))
      )
      yield* Effect.asVoid(Effect.scoped(unansweredSubscription(server.port)))
      const replyTimer = set.mock.results[set.mock.calls.findLastIndex(([, millis]) => millis === 3000)]!.value
      yield* until("the timer is cleared", () => clear.mock.calls.some(([timer]) => timer === replyTimer))
    }))

  it.live("commands in flight on the user's client fail when the layer closes", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      const proxy = yield* faultProxy(server.port)
      const driver = yield* Effect.acquireRelease(
        Effect.sync(() => new Driver({ port: proxy.port, host: "127.0.0.1" })),
        (driver) => Effect.sync(() => driver.disconnect())
      )
      const scope = yield* Scope.make()
      const client = yield* Scope.provide(connect({ client: driver }, "port-test"), scope)
      yield* client.command("PING", [], timeout)
      yield* proxy.blackHole
      const pending = yield* Effect.forkChild(failureOf(client.command("PING", [], Duration.hours(1))), immediately)
      yield* Scope.close(scope, Exit.void)
      assert.strictEqual((yield* inTime("the call fails", Fiber.join(pending)))._tag, "Unreachable")
      assert.strictEqual((yield* failureOf(client.command("PING", [], timeout)))._tag, "Unreachable")
      assert.strictEqual(driver.status, "ready")
    }))
})
