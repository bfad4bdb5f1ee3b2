/** A long or bad connection never leaves a hole in a stream. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { type AddressInfo, connect, createServer, type Socket } from "node:net"
import { healthy, relay, relayedUrl } from "./relay.ts"

/** A server that answers each piece with itself, and what has arrived there. */
const echo = Effect.acquireRelease(
  Effect.callback<{ readonly port: number; readonly heard: () => string; readonly close: () => void }>((resume) => {
    let heard = ""
    const open = new Set<Socket>()
    const server = createServer((socket) => {
      open.add(socket)
      socket.on("error", () => {})
      socket.on("data", (piece) => {
        heard += String(piece)
        socket.write(piece)
      })
    })
    server.listen(0, "127.0.0.1", () => {
      const address = server.address()
      const port = typeof address === "object" && address !== null ? address.port : 0
      const close = () => {
        server.close()
        for (const socket of open) socket.destroy()
      }
      resume(Effect.succeed({ port, heard: () => heard, close }))
    })
  }),
  ({ close }) => Effect.sync(close)
)

/** A client, and what it has heard. */
const client = (port: number) =>
  Effect.acquireRelease(
    Effect.sync(() => {
      let heard = ""
      let isOver = false
      const socket = connect({ port, host: "127.0.0.1" })
      socket.on("data", (piece) => {
        heard += String(piece)
      })
      socket.on("error", () => {})
      socket.on("close", () => {
        isOver = true
      })
      return { socket, heard: () => heard, isOver: () => isOver }
    }),
    ({ socket }) => Effect.sync(() => socket.destroy())
  )

const eventually = (what: string, isSo: () => boolean) =>
  Effect.gen(function*() {
    const giveUpAt = performance.now() + 30_000
    while (!isSo()) {
      if (performance.now() > giveUpAt) assert.fail(`${what}: not within 30 s`)
      yield* Effect.sleep("5 millis")
    }
  })

const meet = Effect.gen(function*() {
  const server = yield* echo
  const between = yield* relay(server.port)
  const visitor = yield* client(between.port)
  visitor.socket.write("a")
  yield* eventually("the first piece comes back", () => visitor.heard() === "a")
  return { server, between, visitor }
})

/** A client and the server's end of its connection, which does nothing by itself. */
const apart = (distance: number) =>
  Effect.gen(function*() {
    const sockets: Array<Socket> = []
    const server = createServer({ allowHalfOpen: true }, (socket) => void sockets.push(socket.on("error", () => {})))
    yield* Effect.acquireRelease(
      Effect.callback<void>((resume) => void server.listen(0, "127.0.0.1", () => resume(Effect.void))),
      () =>
        Effect.sync(() => {
          server.close()
          for (const socket of sockets) socket.destroy()
        })
    )
    const between = yield* relay((server.address() as AddressInfo).port, { distance })
    const visitor = yield* client(between.port)
    yield* eventually("they are connected", () => sockets.length === 1)
    return { between, visitor, far: sockets[0]! }
  })

describe("relay at a distance", () => {
  it.live("many pieces are under way together, and keep their order", () =>
    Effect.gen(function*() {
      const server = yield* echo
      const between = yield* relay(server.port, { distance: 20 })
      const visitor = yield* client(between.port)
      assert.isNaN(between.roundTrip())
      let sent = ""
      for (let piece = 0; piece < 50; piece++) {
        sent += `${piece},`
        visitor.socket.write(`${piece},`)
        yield* Effect.sleep("1 millis")
      }
      yield* eventually("all of it is back", () => visitor.heard() === sent)
      // No machine is fast enough to make it less.
      assert.isAtLeast(between.roundTrip(), 20)
    }))

  it.live.each(["end", "reset"] as const)("the server's %s arrives behind its data", (how) =>
    Effect.gen(function*() {
      const { between, far, visitor } = yield* apart(40)
      let isReset = false
      visitor.socket.on("error", () => void (isReset = true))
      between.set({ withholdReplies: true })
      far.write("last words")
      // Sent together, the data and the reset would look like an end to the relay's own socket.
      yield* Effect.sleep("20 millis")
      if (how === "end") far.end()
      else far.resetAndDestroy()
      yield* Effect.sleep("20 millis")
      assert.isFalse(visitor.isOver())
      between.heal("arrives")
      yield* eventually("the connection is over", visitor.isOver)
      assert.strictEqual(visitor.heard(), "last words")
      if (how === "end") assert.isFalse(isReset)
      yield* eventually("nothing is left", () => between.clients().length === 0)
    }))

  it.live("a reset stays a reset", () =>
    Effect.gen(function*() {
      const { far, visitor } = yield* apart(20)
      let code: unknown
      far.resume().on("error", (error: NodeJS.ErrnoException) => void (code = error.code))
      visitor.socket.resetAndDestroy()
      yield* eventually("the server learns it", () => code === "ECONNRESET")
    }))

  it.live("a sender waits for a receiver that does not read", () =>
    Effect.gen(function*() {
      const { between, far, visitor } = yield* apart(2)
      const megabyte = Buffer.alloc(1 << 20)
      for (let count = 0; count < 64; count++) visitor.socket.write(megabyte)
      yield* eventually("the relay stops reading", () => between.clients()[0]!.isPaused())
      yield* Effect.sleep("100 millis")
      assert.isAbove(visitor.socket.writableLength, 0)
      let arrived = 0
      far.on("data", (piece) => void (arrived += piece.length))
      yield* eventually("everything arrives", () => arrived === 64 << 20)
    }))

  it.live("leaves no timer and no socket, whatever was under way", () =>
    Effect.gen(function*() {
      const count = () => process.getActiveResourcesInfo().filter((kind) => /^(TCP|Timeout)/.test(kind)).length
      yield* Effect.sleep("10 millis")
      const before = count()
      yield* Effect.scoped(Effect.gen(function*() {
        const { between, far, visitor } = yield* apart(600_000)
        for (const socket of [far, visitor.socket]) socket.write("never")
        yield* eventually("it is under way", () => between.clients()[0]!.bytesRead > 0)
      }))
      yield* eventually("all is gone", () => count() <= before)
    }))

  it.live("a URL changes only its port", () =>
    Effect.gen(function*() {
      const { port, url } = yield* relayedUrl("postgres://me:5432x@127.0.0.1:5432/db?table=a")
      assert.strictEqual(url, `postgres://me:5432x@127.0.0.1:${port}/db?table=a`)
    }))
})

describe("relay with faults", () => {
  it.live("withheld requests arrive in order, and none is missing", () =>
    Effect.gen(function*() {
      const { between, server, visitor } = yield* meet
      between.set({ withholdRequests: true })
      visitor.socket.write("b")
      // Another connection shows that time has passed, and that the way is closed for it too.
      const other = yield* client(between.port)
      yield* eventually("it is connected", () => !other.socket.connecting)
      assert.strictEqual(server.heard(), "a")
      between.heal("arrives")
      visitor.socket.write("c")
      yield* eventually("everything comes back", () => visitor.heard() === "abc")
    }))

  it.live("withheld replies are of requests that were served", () =>
    Effect.gen(function*() {
      const { between, server, visitor } = yield* meet
      between.set({ withholdReplies: true })
      visitor.socket.write("b")
      yield* eventually("it is served", () => server.heard() === "ab")
      assert.strictEqual(visitor.heard(), "a")
      between.heal("arrives")
      yield* eventually("the answer comes", () => visitor.heard() === "ab")
    }))

  it.live("or they never arrive, and the connection is over", () =>
    Effect.gen(function*() {
      const { between, server, visitor } = yield* meet
      between.set({ withholdReplies: true })
      visitor.socket.write("b")
      yield* eventually("it is served", () => server.heard() === "ab")
      // It has been served, and its answer is under way to the relay.
      visitor.socket.write("c")
      yield* eventually("the next one too", () => server.heard() === "abc")
      between.reset()
      yield* eventually("the connection is over", visitor.isOver)
      assert.strictEqual(visitor.heard(), "a")
    }))

  it.live("what a client sent that gave up arrives all the same", () =>
    Effect.gen(function*() {
      const { between, server, visitor } = yield* meet
      between.set({ withholdRequests: true })
      yield* Effect.callback<void>((resume) => {
        visitor.socket.write("late", () => resume(Effect.void))
      })
      visitor.socket.destroy()
      const other = yield* client(between.port)
      other.socket.write("other")
      yield* eventually("the client is gone", visitor.isOver)
      between.heal("arrives")
      yield* eventually("both have arrived", () => /late/.test(server.heard()) && /other/.test(server.heard()))
    }))

  it.live("slow pieces arrive in order, and after them those that are not slow", () =>
    Effect.gen(function*() {
      const { between, visitor } = yield* meet
      between.set({ latency: 20, drip: 1 })
      visitor.socket.write("0123456789".repeat(5))
      between.set(healthy)
      visitor.socket.write("z")
      yield* eventually("all of it is back", () => visitor.heard() === `a${"0123456789".repeat(5)}z`)
    }))

  it.live("who is refused is refused until it is accepted again", () =>
    Effect.gen(function*() {
      const { between, visitor } = yield* meet
      between.refuse()
      yield* eventually("the connection is over", visitor.isOver)
      const refused = yield* client(between.port)
      yield* eventually("the next one too", refused.isOver)
      between.accept()
      const accepted = yield* client(between.port)
      accepted.socket.write("x")
      yield* eventually("then all is well", () => accepted.heard() === "x")
    }))
})
