/**
 * An attempt whose `wait` leaves no time for another is retried, and its first try reaches Redis late. `call.ts` says
 * what could then go wrong. The caller runs on the test clock, so only the test makes a request time out.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Logger, Option } from "effect"
import { type Lease, Lock, type LockOptions } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import { TestClock } from "effect/testing"
import { subscribe, unsubscribe } from "node:diagnostics_channel"
import type { Socket } from "node:net"
import { immediately } from "../../../support/immediately.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { relay } from "../../../support/servers/relay.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { tcpAnswer } from "../../../support/servers/tcpAnswer.ts"
import { inRealTime, inTime, until } from "../../../support/until.ts"

/** The default `operationTimeout`, and the share of it that a waiter's first request gets. */
const [operationTimeout, firstTry] = [5000, 1666]

/** The `ttl` is longer than `until` waits, so a lock that is left held fails the test. */
const brief = { wait: "1 second", ttl: "4 minutes" } as const

const tokenOf = ({ fencingToken }: Pick<Lease, "fencingToken">): bigint => Option.getOrThrow(fencingToken)

/** A process next to the server, on the real clock. Its first lock loads the scripts. */
const rivalOn = Effect.fnUntraced(function*(url: string) {
  const defaults = { ttl: "4 minutes", operationTimeout: "1 minute" } as const
  const on = Effect.provideContext(yield* Layer.build(Redis.layer({ url, defaults })))
  yield* on(Lock.guard(Effect.void, "loads the scripts"))
  const acquire = inTime("the rival gets the lock", inRealTime(on(Lock.withLock("k"))))
  const status = inRealTime(on(Lock.status("k")))
  return {
    acquire,
    /** The fencing token of each holder. */
    tokens: Effect.map(status, ({ holders }) => holders.map(tokenOf)),
    /** Starts to acquire the lock, and returns once the rival is queued behind a holder. */
    wait: Effect.tap(
      Effect.forkChild(acquire, immediately),
      until("the rival is queued", status, ({ waiters }) => Option.getOrThrow(waiters).length === 1)
    )
  }
}, inRealTime)

/** Records the sockets that this process opens. The result counts the bytes that the open ones have read from a port. */
const recordReads = Effect.gen(function*() {
  const sockets: Array<Socket> = []
  const onSocket = (message: unknown) => void sockets.push((message as { readonly socket: Socket }).socket)
  subscribe("net.client.socket", onSocket)
  yield* Effect.addFinalizer(() => Effect.sync(() => unsubscribe("net.client.socket", onSocket)))
  return (port: number) =>
    sockets.reduce((sum, { bytesRead, remotePort }) => sum + (remotePort === port ? bytesRead : 0), 0)
})

/** A process that has never waited for a lock and reaches Redis through a relay, and its rival. */
const processes = Effect.fnUntraced(function*(options: { readonly acceptEviction?: boolean } = {}) {
  const server = yield* redisServer()
  const rival = yield* rivalOn(server.url)
  const [connections, dead] = [new Set<Socket>(), new Set<Socket>()]
  /** The requests after the handshakes, and those that are stuck in a dead connection. */
  const requests: Array<string> = []
  const stuck: Array<string> = []
  let beforeNextRequest: (() => void) | undefined
  let sendCheck: (() => void) | undefined
  let repliedBytes = 0
  const bytesReadFrom = yield* recordReads
  const link = yield* relay(server.port, {
    onPiece: (piece, direction, client) => {
      connections.add(client)
      // The check for eviction is written with the handshake. It passes only once the server has answered the
      // handshake, so that a fault can meet the check alone.
      const checkAt = direction === "request" ? String(piece).search(/\*2\r\n\$4\r\ninfo\r\n/i) : -1
      if (checkAt > 0) {
        sendCheck = () => client.emit("data", piece.subarray(checkAt))
        client.emit("data", piece.subarray(0, checkAt))
        return "lost"
      }
      if (direction === "reply") {
        repliedBytes += piece.length
        sendCheck?.()
        sendCheck = undefined
      }
      if (direction === "request" && /\r\n(evalsha|info)\r\n/i.test(String(piece))) {
        requests.push(String(piece))
        beforeNextRequest?.()
        beforeNextRequest = undefined
      }
      if (!dead.has(client)) return undefined
      if (direction === "request") stuck.push(String(piece))
      return "lost"
    }
  })
  const layer = Layer.merge(Redis.layer({ url: `redis://127.0.0.1:${link.port}`, ...options }), Logger.layer([]))
  const on = Effect.provideContext(yield* Layer.build(layer))
  const call = (options: LockOptions) => Effect.forkChild(on(Lock.withLock("k", options)), immediately)
  const dropConnections = () => connections.forEach((client) => dead.add(client))
  const untilConnection = (count: number) => until(`connection ${count} opens`, () => connections.size >= count)

  /** Starts a call on an idle connection that has died, and lets its first try time out. */
  const callOnDeadConnection = Effect.fnUntraced(function*(options: LockOptions, handshake: "fast" | "hangs") {
    yield* on(Lock.guard(Effect.void, "connects"))
    dropConnections()
    link.set({ withholdReplies: handshake === "hangs" })
    const fiber = yield* call(options)
    yield* until("the first try is stuck", () => stuck.length === 1)
    yield* TestClock.adjust(firstTry)
    yield* untilConnection(2)
    return fiber
  })

  /** Starts a first call. Its connection opens so late that the first try, which meets `fault`, times out. */
  const callAfterSlowHandshake = Effect.fnUntraced(function*(fault: () => void) {
    link.set({ withholdReplies: true })
    const fiber = yield* call(brief)
    yield* untilConnection(1)
    yield* TestClock.adjust(firstTry - 100)
    beforeNextRequest = fault
    link.heal("arrives")
    yield* until("the first try is sent", () => requests.length === 1)
    // The timeout must meet the first try, and not the handshake.
    yield* until("the client has read the handshake's reply", () => bytesReadFrom(link.port) === repliedBytes)
    yield* TestClock.adjust(100)
    yield* until("the retry is sent", () => requests.length === 2)
    return fiber
  })

  /** Delivers the stuck requests. Redis can't tell the connection of a script, so a new one serves. */
  const deliverStuck = Effect.suspend(() =>
    Effect.forEach(
      stuck.splice(0),
      (request) =>
        Effect.map(tcpAnswer(server.port, request), (reply) => assert.match(reply, /^\*/, "the script has run"))
    )
  )

  return {
    callAfterSlowHandshake,
    callOnDeadConnection,
    connections,
    deliverStuck,
    dropConnections,
    link,
    rival
  }
})

describe.skipIf(!isInstalled("redis-server"))("a call with a wait of 1 second on a dead connection", () => {
  it.effect("gets a free lock with default options, over one new connection, and keeps a rival out", () =>
    Effect.gen(function*() {
      const { callOnDeadConnection, connections, link, rival } = yield* processes()
      const lease = yield* Fiber.join(yield* callOnDeadConnection({ wait: "1 second" }, "fast"))
      assert.deepStrictEqual(yield* rival.tokens, [tokenOf(lease)])
      const waiting = yield* rival.wait
      yield* lease.release
      assert.isTrue(tokenOf(yield* Fiber.join(waiting)) > tokenOf(lease))
      assert.deepStrictEqual([connections.size, link.clients().length], [2, 1])
    }))

  it.effect.each(
    [
      "during the slow handshake of the new connection",
      "after the retry was granted",
      "while the rival holds the lock",
      "after both have released the lock"
    ] as const
  )("has one holder at a time and rising tokens, if its first try arrives %s", (moment) =>
    Effect.gen(function*() {
      const { callOnDeadConnection, connections, deliverStuck, link, rival } = yield* processes()
      const deliverIf = (now: typeof moment) => now === moment ? deliverStuck : Effect.void
      const call = yield* callOnDeadConnection(brief, "hangs")
      yield* TestClock.adjust(2000)
      yield* deliverIf("during the slow handshake of the new connection")
      link.heal("arrives")
      const lease = yield* Fiber.join(call)
      const waiting = yield* rival.wait
      yield* deliverIf("after the retry was granted")
      assert.deepStrictEqual(yield* rival.tokens, [tokenOf(lease)])
      assert.isUndefined(waiting.pollUnsafe())

      yield* lease.release
      const next = yield* Fiber.join(waiting)
      yield* deliverIf("while the rival holds the lock")
      assert.deepStrictEqual(yield* rival.tokens, [tokenOf(next)])

      yield* next.release
      yield* deliverIf("after both have released the lock")
      assert.deepStrictEqual(yield* rival.tokens, [])
      assert.isTrue(tokenOf(lease) < tokenOf(next) && tokenOf(next) < tokenOf(yield* rival.acquire))
      assert.strictEqual(connections.size, 2)
    }))

  it.effect("leaves the lock free, if its retry is refused and its first try arrives after it gave up", () =>
    Effect.gen(function*() {
      const { callOnDeadConnection, deliverStuck, rival } = yield* processes()
      const lease = yield* rival.acquire
      const error = yield* Effect.flip(Fiber.join(yield* callOnDeadConnection(brief, "fast")))
      assert.include(error, { _tag: "LockContended", reason: "WaitOver" })
      yield* lease.release
      yield* deliverStuck
      assert.deepStrictEqual(yield* rival.tokens, [])
    }))

  it.effect("frees the lock for a rival, if its retry times out and its first try then takes the lock", () =>
    Effect.gen(function*() {
      const { callOnDeadConnection, deliverStuck, link, rival } = yield* processes()
      const call = yield* callOnDeadConnection(brief, "hangs")
      yield* TestClock.adjust(operationTimeout - firstTry)
      yield* deliverStuck
      const [abandoned] = yield* rival.tokens
      const waiting = yield* rival.wait
      link.heal("arrives")
      assert.include(yield* Effect.flip(Fiber.join(call)), { _tag: "LockBackendError", outcome: "unknown" })
      assert.isTrue(tokenOf(yield* Fiber.join(waiting)) > abandoned!)
    }))
})

describe.skipIf(!isInstalled("redis-server"))("a first call with a wait of 1 second, after a slow handshake", () => {
  // With `acceptEviction`, the first request is the attempt itself. Otherwise it is the check for eviction.
  it.effect.each([true, false])(
    "gets the lock once over the same connection, if its first try arrives late, with acceptEviction: %s",
    (acceptEviction) =>
      Effect.gen(function*() {
        const { callAfterSlowHandshake, connections, link, rival } = yield* processes({ acceptEviction })
        const call = yield* callAfterSlowHandshake(() => link.set({ withholdRequests: true }))
        link.heal("arrives")
        const lease = yield* Fiber.join(call)
        assert.deepStrictEqual(yield* rival.tokens, [tokenOf(lease)])
        const waiting = yield* rival.wait
        yield* lease.release
        assert.isTrue(tokenOf(yield* Fiber.join(waiting)) > tokenOf(lease))
        assert.strictEqual(connections.size, 1)
      })
  )

  it.effect("leaves the lock free, if both tries arrive after it gave up", () =>
    Effect.gen(function*() {
      const { callAfterSlowHandshake, deliverStuck, dropConnections, rival } = yield* processes({
        acceptEviction: true
      })
      const call = yield* callAfterSlowHandshake(dropConnections)
      yield* TestClock.adjust(operationTimeout - firstTry)
      assert.include(yield* Effect.flip(Fiber.join(call)), { _tag: "LockBackendError", outcome: "unknown" })
      assert.lengthOf(yield* deliverStuck, 2)
      assert.deepStrictEqual(yield* rival.tokens, [])
    }))
})
