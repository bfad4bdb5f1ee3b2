/**
 * One address for several Redis servers, like a TCP load balancer or an endpoint that moves. Each connection goes to
 * one server. It counts the traffic, and injects faults into subscriber connections.
 */
import { Effect, type Scope } from "effect"
import { connect, createServer, type Socket } from "node:net"

/**
 * The port that a connection goes to, by its number, the first being 0; `hasCommands` if one is open that does not
 * subscribe, so that this one is probably for messages.
 */
export type Route = (connection: number, hasCommands: boolean) => number

export interface RedisBalancer {
  readonly port: number
  readonly url: string
  readonly route: (to: Route) => Effect.Effect<void>
  readonly connections: () => number
  /** Calls of scripts that were sent, messages that came. */
  readonly scripts: () => number
  readonly messages: () => number
  /** Holds back data for subscriber connections, until `letGo`. */
  readonly hold: Effect.Effect<void>
  readonly letGo: Effect.Effect<void>
  /** Open subscriber connections stop carrying data, but stay open. */
  readonly freeze: Effect.Effect<void>
  /** Holds back the next chunk that a client sends, and resets that client's connection. */
  readonly holdUpOne: Effect.Effect<void>
  readonly heldUp: () => number
  /** Delivers the data that was held back. */
  readonly arrive: Effect.Effect<void>
}

// A word may be cut in two by a chunk.
const counting = (words: ReadonlyArray<string>) => {
  let tail = ""
  let count = 0
  return {
    see: (data: Buffer) => {
      const text = tail + data.toString("latin1").toLowerCase()
      let seen = 0
      for (const word of words) {
        for (let at = text.indexOf(word); at >= 0; at = text.indexOf(word, at + 1)) {
          count++
          seen = Math.max(seen, at + word.length)
        }
      }
      tail = text.slice(Math.max(seen, text.length - 16))
    },
    get count() {
      return count
    }
  }
}

interface Pair {
  readonly client: Socket
  readonly server: Socket
  readonly subscribes: { readonly count: number }
  frozen: boolean
  readonly kept: Array<Buffer>
}

export const redisBalancer = (first: Route): Effect.Effect<RedisBalancer, never, Scope.Scope> =>
  Effect.gen(function*() {
    let to = first
    let connections = 0
    let holding = false
    let holdsUpOne = false
    const late: Array<readonly [Socket, Buffer]> = []
    const pairs = new Set<Pair>()
    const scripts: Array<{ readonly count: number }> = []
    const messages: Array<{ readonly count: number }> = []

    const accept = (client: Socket) => {
      const hasCommands = [...pairs].some(({ subscribes }) => subscribes.count === 0)
      const server = connect(to(connections++, hasCommands), "127.0.0.1")
      const calls = counting(["\r\nevalsha\r\n", "\r\neval\r\n"])
      const subscribes = counting(["\r\nsubscribe\r\n"])
      const countMessages = counting(["\r\nmessage\r\n"])
      scripts.push(calls)
      messages.push(countMessages)
      const pair: Pair = { client, server, subscribes, frozen: false, kept: [] }
      pairs.add(pair)
      let keepsServer = false
      client.on("data", (data: Buffer) => {
        if (holdsUpOne) {
          holdsUpOne = false
          keepsServer = true
          late.push([server, data])
          client.resetAndDestroy()
          return
        }
        calls.see(data)
        subscribes.see(data)
        if (!pair.frozen) server.write(data)
      })
      server.on("data", (data: Buffer) => {
        if (pair.frozen) return
        countMessages.see(data)
        if (holding && subscribes.count > 0) pair.kept.push(data)
        else client.write(data)
      })
      for (const socket of [client, server]) socket.on("error", () => {})
      client.on("close", () => {
        pairs.delete(pair)
        if (!keepsServer && !pair.frozen) server.destroy()
      })
      server.on("close", () => client.destroy())
    }

    const { port } = yield* Effect.acquireRelease(
      Effect.callback<{ readonly port: number; readonly server: ReturnType<typeof createServer> }>((resume) => {
        const server = createServer(accept).listen(0, "127.0.0.1", () => {
          const address = server.address()
          resume(Effect.succeed({ server, port: typeof address === "object" && address !== null ? address.port : 0 }))
        })
      }),
      ({ server }) =>
        Effect.sync(() => {
          server.close()
          for (const pair of pairs) {
            pair.client.destroy()
            pair.server.destroy()
          }
          for (const [socket] of late) socket.destroy()
        })
    )
    const sum = (counters: ReadonlyArray<{ readonly count: number }>) =>
      counters.reduce((total, { count }) => total + count, 0)
    return {
      port,
      url: `redis://127.0.0.1:${port}`,
      route: (next) =>
        Effect.sync(() => {
          to = next
        }),
      connections: () => connections,
      scripts: () => sum(scripts),
      messages: () => sum(messages),
      hold: Effect.sync(() => {
        holding = true
      }),
      letGo: Effect.sync(() => {
        holding = false
        for (const { client, kept } of pairs) for (const data of kept.splice(0)) client.write(data)
      }),
      freeze: Effect.sync(() => {
        for (const pair of pairs) if (pair.subscribes.count > 0) pair.frozen = true
      }),
      holdUpOne: Effect.sync(() => {
        holdsUpOne = true
      }),
      heldUp: () => late.length,
      arrive: Effect.sync(() => {
        for (const [socket, data] of late.splice(0)) socket.write(data)
      })
    }
  })
