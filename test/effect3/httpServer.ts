/**
 * The server of docs/effect-3.md, with its streamed response and its cancelled reply, on Effect 3's own HTTP server.
 * The test's process is the client and the rival. package.integration.test.ts installs the project.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, type Scope } from "effect"
import { build } from "esbuild"
import { randomUUID } from "node:crypto"
import { get, type IncomingMessage } from "node:http"
import * as path from "node:path"
import { finished } from "node:stream/promises"
import type { Project } from "../../scripts/release/checks/project.ts"
import { startWorker } from "../../src/cli/drill/workerProcess.ts"
import { Lock, type LockBackend, Permits, withLock } from "../../src/index.ts"
import * as RedisLock from "../../src/layers/Redis.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { inTime, until } from "../support/until.ts"
import { pageFiles } from "./application.ts"

export const testHttpServer = (project: Project): void => {
  const test = (title: string, edits: Edits, body: (server: Server) => Scenario) =>
    it.live(title, () =>
      Effect.gen(function*() {
        const { url } = yield* redisServer()
        const rival = yield* Layer.build(
          RedisLock.layer({ url, defaults: { ttl: "1 hour", operationTimeout: "1 minute" } })
        )
        yield* Effect.provide(Effect.flatMap(startServer(project, url, edits), body), rival)
      }))

  describe.skipIf(!isInstalled("redis-server"))("the page's HTTP server", () => {
    test(
      "a download refuses a second one, and a disconnect releases its lock and its permit",
      [],
      (server) =>
        Effect.gen(function*() {
          const response = yield* server.request("/download/endless/1")
          assert.strictEqual((yield* server.request("/download/endless/2")).statusCode, 409)
          const waiter = yield* Effect.forkChild(Effect.scoped(withLock("export")))
          response.destroy()
          yield* server.said("closed 1")
          yield* Fiber.join(waiter)
          yield* assertFree("export")
        })
    )

    test("a complete download releases its lock and its permit", [], (server) =>
      Effect.gen(function*() {
        assert.strictEqual(yield* textOf(yield* server.request("/download/short/1")), "row\nlast row\n")
        yield* server.said("closed 1")
        yield* assertFree("export")
      }))

    for (
      const [key, route] of [
        ["export", "download/silent"],
        ["slots", "download/silent"],
        ["export", "timed/silent"]
      ] as const
    ) {
      test(
        `the loss of ${key} ends the body of /${route} as if it were complete`,
        [],
        (server) =>
          Effect.gen(function*() {
            const response = yield* server.request(`/${route}/1`)
            const [holder] = yield* Lock.inspect(key)
            yield* Lock.break(key, holder!.ownerId, { now: true })
            assert.match(yield* textOf(response), /^(row\n)+$/)
            yield* server.said("closed 1")
            yield* assertFree("export")
          })
      )
    }

    test("maxHold ends a download whose client has stopped reading", [[
      /maxHold: "10 minutes"/,
      "maxHold: \"2 seconds\""
    ]], (server) =>
      Effect.gen(function*() {
        const response = yield* server.request("/download/huge/1")
        yield* server.said("closed 1")
        yield* assertFree("export")
        // The source must not go on without the lock when the client reads again.
        yield* textOf(response)
        assert.notInclude(server.lines, "went on")
      }))

    for (const [state, body] of [
      ["is running", "endless"],
      ["waits for its next word", "silent"],
      ["has a client that stopped reading", "huge"]
    ]) {
      test(
        `a new message cancels a reply that ${state}, and gets its lock and its permit`,
        [],
        (server) =>
          Effect.gen(function*() {
            const older = yield* server.request(`/reply/${body}/1`)
            if (body !== "huge") older.resume()
            assert.strictEqual(yield* textOf(yield* server.request("/reply/short/2")), "row\nlast row\n")
            yield* Effect.all([server.said("closed 1"), server.said("closed 2")])
            yield* assertFree("chat")
          })
      )
    }

    for (const [awaited, take] of [["the lock", withLock("chat")], ["a permit", slots.takeScoped(1)]] as const) {
      test(`a new message cancels a reply that waits for ${awaited}`, [], (server) =>
        Effect.gen(function*() {
          const rival = yield* take
          const older = yield* Effect.forkChild(server.request("/reply/short/1"))
          yield* server.said(awaited === "the lock" ? "began 1" : "locked 1")
          const newer = yield* Effect.forkChild(server.request("/reply/short/2"))
          assert.strictEqual((yield* Fiber.join(older)).statusCode, 409)
          yield* rival.release
          assert.strictEqual(yield* textOf(yield* Fiber.join(newer)), "row\nlast row\n")
          yield* server.said("closed 2")
          yield* assertFree("chat")
        }))
    }

    test(
      "after SIGTERM, the last client to leave frees its locks",
      [[cutOff, "3_600_000"]],
      (server) =>
        Effect.gen(function*() {
          const response = yield* server.request("/download/endless/1")
          server.signal("SIGTERM")
          yield* server.said("closing")
          assert.lengthOf(yield* Lock.inspect("export"), 1)
          response.destroy()
          assert.strictEqual(yield* server.stderr, "")
          yield* assertFree("export")
        })
    )

    for (const [signal, body] of [["SIGTERM", "endless"], ["SIGTERM", "huge"], ["SIGINT", "endless"]] as const) {
      test(
        `${signal} cuts off a response that is ${body}, and frees its locks`,
        [[cutOff, "50"]],
        (server) =>
          Effect.gen(function*() {
            yield* server.request(`/download/${body}/1`)
            server.signal(signal)
            assert.strictEqual(yield* server.stderr, "")
            yield* assertFree("export")
          })
      )
    }

    test(
      "with the locks in one array with the server, the exit warns of the held locks",
      inOneArray,
      (server) =>
        Effect.gen(function*() {
          const response = yield* server.request("/download/endless/1")
          server.signal("SIGTERM")
          yield* server.said("locks closed")
          response.destroy()
          assert.match(
            yield* server.stderr,
            /^effect-lock: .* the lock "export" and 1 more, .* outer Layer.provide.*\n$/
          )
          assert.lengthOf(yield* Lock.inspect("export"), 1)
        })
    )
  })
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

type Scenario = Effect.Effect<void, unknown, LockBackend | Scope.Scope>

/** Replacements in the page's code. Each must match. */
type Edits = ReadonlyArray<readonly [pattern: RegExp, replacement: string]>

interface Server {
  readonly lines: ReadonlyArray<string>
  /** Waits until the server has printed this line. */
  readonly said: (line: string) => Effect.Effect<void>
  /** Sends a request, and waits for the response's headers. Its body is not read. */
  readonly request: (route: string) => Effect.Effect<IncomingMessage>
  readonly signal: (signal: NodeJS.Signals) => void
  /** Waits for the exit, and returns all of standard error. */
  readonly stderr: Effect.Effect<string>
}

const slots = Permits.make("slots", 1)

const cutOff = /20_000/

const inOneArray: Edits = [
  [cutOff, "3_600_000"],
  [
    /Layer\.provide\((NodeHttpServer.*)\),\n\s*Layer\.provide\((RedisLock.*)\),/,
    "Layer.provide([Layer.provide($2, saysOnClose(\"locks closed\")), $1]),"
  ],
  [/\{ ApiLive \}/, "{ ApiLive, saysOnClose }"]
]

/** No lock expires and no wait ends by itself, so only a release lets a rival in, however slow the machine is. */
const inEveryTest: Edits = [
  [/port: 3000/, "port: 0"],
  [/\.\/orders\.js/, "./routes.js"],
  [/(?<=messageId \}, )wait: "1 minute"/, "wait: \"1 hour\""],
  [/"REDIS_URL"\)/, "$&, defaults: { ttl: \"1 hour\", renewEvery: \"200 millis\", operationTimeout: \"1 minute\" }"]
]

/** Stands in for the page's `orders.ts`. Each request also takes a permit, and prints how far it has come. */
const routes = `
import { HttpApi, HttpApiBuilder, HttpApiEndpoint, HttpApiGroup, HttpServer, HttpServerResponse } from "@effect/platform"
import { Console, Effect, Layer, Schedule, Schema, Stream } from "effect"
import { Permits } from "effect-lock-effect3"
import { download } from "./download.js"
import { answer } from "./reply.js"

process.stdin.on("end", () => process.exit()).resume().unref()

const bodies = {
  short: Stream.make("row\\n", "last row\\n"),
  endless: Stream.repeat(Stream.make("row\\n"), Schedule.spaced(5)),
  silent: Stream.concat(Stream.make("row\\n"), Stream.never),
  // The first row exceeds the buffers of both sockets.
  huge: Stream.concat(Stream.sync(() => "x".repeat(32 * 2 ** 20)), Stream.execute(Console.log("went on")))
}

const handlers = {
  download,
  timed: (body) => Effect.timeout(download(body), "1 hour"),
  reply: (body, id) => answer("chat", Number(id), body)
}

const handle = ({ path: { body, handler, id } }) =>
  Effect.gen(function*() {
    yield* Effect.addFinalizer(() => Console.log("closed " + id))
    const handled = handlers[handler](bodies[body], id)
    console.log("began " + id)
    const response = yield* handled
    if (response.status !== 200) return response
    console.log("locked " + id)
    yield* Permits.make("slots", 1).takeScoped(1)
    return response
  }).pipe(Effect.catchIf(({ reason }) => reason === "Superseded", () => HttpServerResponse.empty({ status: 409 })))

const endpoint = HttpApiEndpoint.get("any", "/:handler/:body/:id")
  .setPath(Schema.Struct({ handler: Schema.String, body: Schema.String, id: Schema.String }))
const api = HttpApi.make("test").add(HttpApiGroup.make("all").add(endpoint))

export const saysOnClose = (line) => Layer.scopedDiscard(Effect.addFinalizer(() => Console.log(line)))

export const ApiLive = HttpApiBuilder.api(api).pipe(
  Layer.provide(HttpApiBuilder.group(api, "all", (group) => group.handle("any", handle))),
  Layer.provide(Layer.effectDiscard(HttpServer.addressWith(({ port }) => Console.log("port " + port)))),
  Layer.provide(saysOnClose("closing"))
)
`

/** Writes the page's server with these edits as one file, and returns its path. */
const writeServer = async ({ folder, write }: Project, edits: Edits): Promise<string> => {
  const own = `server-${randomUUID()}`
  const files = ["server.ts", "download.ts", "reply.ts"].map((name) => ({ name, code: pageFiles.get(name)! }))
  for (const [pattern, replacement] of [...edits, ...inEveryTest]) {
    const file = files.find(({ code }) => pattern.test(code)) ?? assert.fail(`the page has no ${pattern}`)
    file.code = file.code.replace(pattern, replacement)
  }
  for (const { code, name } of [...files, { name: "routes.js", code: routes }]) write(`${own}/${name}`, code)
  const [entry, outfile] = [path.join(folder, own, "server.ts"), path.join(folder, own, "server.mjs")]
  await build({ entryPoints: [entry], outfile, bundle: true, packages: "external", format: "esm" })
  return outfile
}

const startServer = Effect.fnUntraced(function*(project: Project, redisUrl: string, edits: Edits) {
  const file = yield* Effect.promise(() => writeServer(project, edits))
  const lines: Array<string> = []
  let stderr = ""
  const worker = yield* startWorker([process.execPath, file], {
    env: { REDIS_URL: redisUrl },
    onLine: (line) => lines.push(line),
    stderr: (text) => stderr += text
  })
  const lineWith = (pattern: RegExp) =>
    until(`a line with ${pattern}`, () => {
      if (lines.some((line) => pattern.test(line))) return true
      assert.isUndefined(worker.exit(), `the server has ended: ${lines.join("\n")}${stderr}`)
      return false
    })
  yield* lineWith(/^port /)
  const port = lines.find((line) => line.startsWith("port "))!.slice("port ".length)
  const server: Server = {
    lines,
    said: (line) => lineWith(new RegExp(`^${line}$`)),
    request: (route) =>
      inTime(
        `the response of ${route}`,
        Effect.callback<IncomingMessage>((resume) => {
          get(`http://127.0.0.1:${port}${route}`, { agent: false }, (response) => resume(Effect.succeed(response)))
            .on("error", (error) => resume(Effect.die(error)))
        })
      ),
    signal: worker.signal,
    stderr: Effect.map(inTime("the server's exit", worker.ended), () => stderr)
  }
  return server
})

/** Reads a body, and dies unless it ends as a complete one. */
const textOf = (response: IncomingMessage): Effect.Effect<string> =>
  inTime(
    "the end of a body",
    Effect.promise(async () => {
      let text = ""
      await finished(response.setEncoding("utf8").on("data", (data) => text += data))
      return text
    })
  )

/** Checks that a rival gets the lock and the permit at once. */
const assertFree = (key: string): Scenario =>
  Effect.scoped(
    Effect.asVoid(Effect.all([withLock(key, { wait: 0 }), Permits.make("slots", 1, { wait: 0 }).takeScoped(1)]))
  )
