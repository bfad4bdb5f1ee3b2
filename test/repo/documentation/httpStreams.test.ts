/** The streamed responses of docs/http.md on a real HTTP server. Their locks are in memory, on the test clock. */
import * as NodeHttpServer from "@effect/platform-node/NodeHttpServer"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Logger, type Scope, Stream } from "effect"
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

describe("a newer message frees a reply's lock and permit", () => {
  /** Serves a reply. `supersede` stores a newer message, and lets the next check find it. */
  const serveReply = Effect.fnUntraced(function*(words: Body) {
    const { reply } = yield* importSample<{
      reply(key: string, isLatest: Effect.Effect<boolean>, words: Body): InRequest<Body>
    }>(blockWith("docs/http.md", "cancelUnless"))
    let isLatest = true
    const server = yield* serve(Effect.gen(function*() {
      const body = yield* reply("chat", Effect.sync(() => isLatest), words)
      const permit = yield* Permits.make("provider", 1).takeScoped(1)
      return HttpServerResponse.stream(Lock.guardStream(body, permit))
    }))
    return { ...server, supersede: Effect.andThen(Effect.sync(() => isLatest = false), TestClock.adjust(250)) }
  })

  it.effect.each([
    { key: "chat", held: 1 },
    { key: "provider", held: 2 }
  ])("while it waits for $key, and the client gets 503", ({ held, key }) =>
    inMemory(Effect.gen(function*() {
      const { respond, supersede } = yield* serveReply(firstRow)
      yield* Effect.scoped(Effect.gen(function*() {
        yield* withLock(key)
        const response = yield* Effect.forkChild(respond)
        yield* Effect.andThen(waitsBeside(held), supersede)
        assert.strictEqual((yield* Fiber.join(response)).statusCode, 503)
      }))
      yield* released("chat", "provider")
    })))

  it.effect.each([
    { state: "runs", words: firstRow },
    { state: "is not being read", words: endless }
  ])("while it $state, and its body is cut off", ({ words }) =>
    inMemory(Effect.gen(function*() {
      const { respond, stalled, supersede } = yield* serveReply(words)
      const response = yield* respond
      if (words === endless) yield* stalled
      assert.deepStrictEqual(yield* holdersOf("chat", "provider"), [1, 1])
      yield* supersede
      yield* released("chat", "provider")
      assert.isTrue(yield* isCutOff(response))
    })))
})
