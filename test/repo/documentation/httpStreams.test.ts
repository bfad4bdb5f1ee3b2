/** The streamed responses of docs/http.md on a real HTTP server. Their locks are in memory, on the test clock. */
import * as NodeHttpServer from "@effect/platform-node/NodeHttpServer"
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Effect, Exit, Fiber, Layer, Logger, Scope, Stream } from "effect"
import { Lock, type LockBackend, type LockError, Permits, withLock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { Doubles } from "effect-lock/testing"
import { HttpRouter, HttpServerResponse } from "effect/http"
import { TestClock } from "effect/testing"
import { once } from "node:events"
import { createServer, get, type IncomingMessage, type ServerResponse } from "node:http"
import type { AddressInfo } from "node:net"
import { text } from "node:stream/consumers"
import { importSample } from "../../support/pages/importSample.ts"
import { until } from "../../support/until.ts"
import { blockWith } from "./commands/terminal.ts"

type InRequest<A> = Effect.Effect<A, LockError, LockBackend | Scope.Scope>
type Body = Stream.Stream<Uint8Array, LockError>

const firstRow: Body = Stream.encodeText(Stream.concat(Stream.make("first row"), Stream.never))
const endless: Body = Stream.forever(Stream.make(new Uint8Array(1_000_000)))

/** Serves `handler` until the scope closes. */
const serve = Effect.fnUntraced(function*(handler: InRequest<HttpServerResponse.HttpServerResponse>) {
  const responses: Array<ServerResponse> = []
  const server = createServer()
  const http = NodeHttpServer.layer(() => server, { host: "127.0.0.1", port: 0, disablePreemptiveShutdown: true })
  yield* Layer.build(Layer.provide(HttpRouter.serve(HttpRouter.add("GET", "/", handler)), http))
  server.on("request", (_, response) => responses.push(response))
  yield* Effect.addFinalizer(() => Effect.sync(() => server.closeAllConnections()))
  const respond = Effect.promise(async (): Promise<IncomingMessage> => {
    const request = get({ host: "127.0.0.1", port: (server.address() as AddressInfo).port }).on("error", () => {})
    return (await once(request, "response"))[0].on("error", () => {})
  })
  const stalled = until("the server waits for its client", () => responses[0]!.writableNeedDrain)
  return { respond, stalled }
})

const isCutOff = (response: IncomingMessage) => Effect.promise(() => text(response).then(() => false, () => true))

const holdersOf = (...keys: ReadonlyArray<string>) =>
  Effect.forEach(keys, (key) => Effect.map(Lock.inspect(key), (holders) => holders.length))

const released = (...keys: ReadonlyArray<string>) =>
  until(`${keys} are free`, holdersOf(...keys), (counts) => counts.every((count) => count === 0))

/** Waits until the request waits for a lock, while it and the test hold `held` others. */
const waitsBeside = (held: number) =>
  until("the request waits", Lock.health, (now) => now.waiting === 1 && now.held === held)

const inMemory = <A, E>(test: Effect.Effect<A, E, LockBackend | Scope.Scope>) =>
  test.pipe(Effect.scoped, Effect.provide([Memory.layer(), Logger.layer([])]))

describe("a download that holds a lock and a permit", () => {
  const serveDownload = Effect.fnUntraced(function*(rows: Body) {
    const { download } = yield* importSample<{
      download(tenant: string, rows: Body): InRequest<HttpServerResponse.HttpServerResponse>
    }>(blockWith("docs/http.md", "takeScoped"))
    return yield* serve(download("acme", rows))
  })
  const keys = ["export/acme", "exports"]

  it.effect("holds both while it sends the body, and releases both if the client disconnects", () =>
    inMemory(Effect.gen(function*() {
      const { respond } = yield* serveDownload(firstRow)
      const first = yield* respond
      assert.strictEqual((yield* respond).statusCode, 409)
      assert.deepStrictEqual(yield* holdersOf(...keys), [1, 1])
      first.destroy()
      yield* released(...keys)
    })))

  it.effect.each(keys)("is cut off and releases both if %s is lost", (key) =>
    inMemory(Effect.gen(function*() {
      const response = yield* (yield* serveDownload(firstRow)).respond
      const cutOff = yield* Effect.forkChild(isCutOff(response), { startImmediately: true })
      yield* Doubles.loseNow(key)
      assert.isTrue(yield* Fiber.join(cutOff))
      yield* released(...keys)
    })))

  it.effect("releases both at maxHold if the client stops reading", () =>
    inMemory(Effect.gen(function*() {
      const { respond, stalled } = yield* serveDownload(endless)
      yield* Effect.andThen(respond, stalled)
      yield* TestClock.adjust("9 minutes")
      assert.deepStrictEqual(yield* holdersOf(...keys), [1, 1])
      yield* TestClock.adjust("2 minutes")
      assert.deepStrictEqual(yield* holdersOf(...keys), [0, 0])
    })))

  it.effect("gets 409 and releases its lock if all permits stay taken", () =>
    inMemory(Effect.gen(function*() {
      const { respond } = yield* serveDownload(firstRow)
      yield* Permits.make("exports", 5).takeScoped(5)
      const response = yield* Effect.forkChild(respond)
      yield* waitsBeside(2)
      yield* TestClock.adjust("3 seconds")
      assert.strictEqual((yield* Fiber.join(response)).statusCode, 409)
      yield* released("export/acme")
    })))
})

describe("a reply in a chat", () => {
  type Response = InRequest<HttpServerResponse.HttpServerResponse>
  const sample = importSample<{
    reply(chat: string, messageId: number, words: Stream.Stream<string, LockError>): Response
    stop(chat: string, messageId: number): Response
  }>(blockWith("docs/http.md", "isSuperseded"))
  const firstWord = Stream.concat(Stream.make("first word "), Stream.never)

  it.effect("gets 409 if a newer message arrives while it waits, or has arrived before it", () =>
    inMemory(Effect.gen(function*() {
      const { reply } = yield* sample
      const { respond } = yield* serve(reply("7", 1, firstWord))
      yield* withLock("chat/7")
      const response = yield* Effect.forkChild(respond)
      yield* waitsBeside(1)
      yield* Effect.forkChild(reply("7", 2, firstWord))
      assert.strictEqual((yield* Fiber.join(response)).statusCode, 409)
      assert.strictEqual((yield* respond).statusCode, 409)
    })))

  it.effect("ends with a note after its own Stop, but not after that of an older reply", () =>
    inMemory(Effect.gen(function*() {
      const { reply, stop } = yield* sample
      const response = yield* (yield* serve(reply("7", 2, firstWord))).respond
      assert.strictEqual((yield* stop("7", 1)).status, 409)
      assert.deepStrictEqual(yield* holdersOf("chat/7"), [1])
      assert.strictEqual((yield* stop("7", 2)).status, 204)
      assert.strictEqual(yield* Effect.promise(() => text(response)), "first word [stopped]")
    })))

  it.effect.each(["nothing", "a timeout"])(
    "frees its lock if its client stops reading, under %s",
    (around) =>
      inMemory(Effect.gen(function*() {
        const { reply, stop } = yield* sample
        const handler = reply("7", 1, Stream.forever(Stream.make("x".repeat(1_000_000))))
        const limited = Effect.catchTag(Effect.timeout(handler, "1 hour"), "TimeoutError", Effect.die)
        const { respond, stalled } = yield* serve(around === "nothing" ? handler : limited)
        yield* Effect.andThen(respond, stalled)
        const stopped = yield* Effect.forkChild(stop("7", 1), { startImmediately: true })
        yield* TestClock.adjust(500)
        assert.strictEqual((yield* Fiber.join(stopped)).status, 204)
      }))
  )
})

describe("a superseded reply whose body has no guard", () => {
  const newest = { supersede: true, ttl: "3 seconds" } as const
  const replyWith = (body: Body) => Effect.as(withLock("chat", newest), HttpServerResponse.stream(body))
  const logged = <E>(test: (lines: Array<string>) => Effect.Effect<void, E, LockBackend | Scope.Scope>) => {
    const lines: Array<string> = []
    const logger = Logger.make(({ logLevel, message }) => {
      if (logLevel !== "Info") lines.push(String(message))
    })
    return test(lines).pipe(Effect.scoped, Effect.provide([Memory.layer(), Logger.layer([logger])]))
  }

  it.effect("is cut off without a log line", () =>
    logged(Effect.fnUntraced(function*(lines) {
      const response = yield* (yield* serve(replyWith(firstRow))).respond
      const cutOff = yield* Effect.forkChild(isCutOff(response), { startImmediately: true })
      yield* withLock("chat", newest)
      assert.isTrue(yield* Fiber.join(cutOff))
      assert.deepStrictEqual(lines, [])
    })))

  it.effect("keeps its lock until it has ended, with a warning, if a timeout has hidden its request", () =>
    logged(Effect.fnUntraced(function*(lines) {
      const end = yield* Deferred.make<void>()
      const handler = Effect.suspend(() => replyWith(Stream.interruptWhen(firstRow, Deferred.await(end))))
      const limited = Effect.catchTag(Effect.timeout(handler, "1 hour"), "TimeoutError", Effect.die)
      yield* (yield* serve(limited)).respond
      const newer = yield* Effect.forkChild(withLock("chat", newest), { startImmediately: true })
      yield* TestClock.adjust("10 seconds")
      assert.isUndefined(newer.pollUnsafe())
      assert.lengthOf(lines, 1)
      assert.include(lines[0], "Lock.guardStream")
      yield* Deferred.succeed(end, undefined)
      yield* Fiber.join(newer)
    })))

  it.effect("is free after ten ttls if its scope outlives the request", () =>
    logged(Effect.fnUntraced(function*() {
      const session = yield* Scope.make()
      const handler = Effect.as(Scope.provide(withLock("chat", newest), session), HttpServerResponse.empty())
      yield* (yield* serve(handler)).respond
      const newer = yield* Effect.forkChild(withLock("chat", newest), { startImmediately: true })
      yield* TestClock.adjust("31 seconds")
      assert.strictEqual(newer.pollUnsafe()?._tag, "Success")
      yield* Scope.close(session, Exit.fail("the session has ended"))
    })))
})

it.effect.each(["a", "b"])(
  "an error event can follow the guards of two leases, when %s is lost",
  (key) =>
    Effect.gen(function*() {
      const [a, b] = [yield* withLock("a"), yield* withLock("b")]
      const events = yield* Stream.fromEffect(Effect.andThen(Doubles.loseNow(key), Effect.never)).pipe(
        Lock.guardStream(a),
        Lock.guardStream(b),
        Stream.catch(({ _tag }) => Stream.make(_tag)),
        Stream.runCollect
      )
      assert.deepStrictEqual(events, ["LockLost"])
    }).pipe(Effect.scoped, Effect.provide([Memory.layer(), Logger.layer([])]))
)
