/**
 * A TCP relay between clients and one local server, which adds latency and faults.
 *
 * Like TCP, it never leaves a hole in a stream. Withheld data arrives late, whole and in order, or the connection ends.
 * An end or a reset arrives after the data before it. Only TCP's handshake is not delayed.
 */
import { Effect, type Scope } from "effect"
import { type AddressInfo, connect, createServer, type Socket } from "node:net"
import { resetConnection } from "./reset.ts"

export interface RelayOptions {
  /** Milliseconds of a round trip. Each direction takes half of them. */
  readonly distance?: number | undefined
  /** Called for each piece as it enters, and may discard it. `client` identifies the connection. */
  readonly onPiece?: ((piece: Buffer, direction: Direction, client: Socket) => "lost" | void) | undefined
  /** Times the delays. Default: Node's timers, which are a millisecond late or more. */
  readonly timer?: Timer | undefined
}

/** Calls back after so many milliseconds, unless what it returns is called first. */
export type Timer = (millis: number, callBack: () => void) => () => void

export type Direction = "request" | "reply"

export interface Faults {
  /** What the client sends is withheld. */
  readonly withholdRequests: boolean
  /** What the server answers is withheld. */
  readonly withholdReplies: boolean
  /** Milliseconds that each direction takes, beyond its half of the distance. */
  readonly latency: number
  /** Bytes per millisecond; 0 = all at once. */
  readonly drip: number
}

export const healthy: Faults = { withholdRequests: false, withholdReplies: false, latency: 0, drip: 0 }

export interface Relay {
  readonly port: number
  /** Milliseconds that a delayed request and reply have really spent here, on average. `NaN` before the first. */
  readonly roundTrip: () => number
  /** The connections that their clients have not ended. */
  readonly clients: () => ReadonlyArray<Socket>
  readonly set: (faults: Partial<Faults>) => void
  /** No faults from now on. What was withheld arrives now, or its connections are reset. */
  readonly heal: (withheld: "arrives" | "reset") => void
  readonly reset: () => void
  /** The client's side of every connection is closed towards the server, which may still answer. */
  readonly halfClose: () => void
  /** Resets every connection, new ones too, until `accept`. The port stays ours meanwhile. */
  readonly refuse: () => void
  readonly accept: () => void
  /** Resets every connection, and gives the port up until `listen`. A client gets `ECONNREFUSED`. */
  readonly close: () => void
  readonly listen: Effect.Effect<void>
}

export const relay = (
  target: number,
  { distance = 0, onPiece, timer = nodeTimer }: RelayOptions = {}
): Effect.Effect<Relay, never, Scope.Scope> =>
  Effect.gen(function*() {
    let faults = healthy
    let isRefusing = false
    let port = 0
    const open = new Set<Connection>()
    const spent = { request: { millis: 0, pieces: 0 }, reply: { millis: 0, pieces: 0 } }

    const cut = (connection: Connection) => {
      open.delete(connection)
      connection.up.stop()
      connection.down.stop()
      resetConnection(connection.client)
      connection.server.destroy()
    }
    const reset = () => open.forEach(cut)
    const join = (client: Socket) => {
      const server = connect({ port: target, host: "127.0.0.1", allowHalfOpen: true, noDelay: true })
      const lane = (from: Socket, to: Socket, direction: Direction) =>
        new Lane(from, to, {
          isLost: (piece) => onPiece?.(piece, direction, client) === "lost",
          isWithheld: () => direction === "request" ? faults.withholdRequests : faults.withholdReplies,
          delay: () => distance / 2 + faults.latency,
          drip: () => faults.drip,
          spent: spent[direction],
          timer
        })
      const connection = { client, server, up: lane(client, server, "request"), down: lane(server, client, "reply") }
      open.add(connection)
      for (const socket of [client, server]) {
        socket.on("close", () => {
          if (client.destroyed && server.destroyed) cut(connection)
        })
      }
    }
    const listener = createServer({ allowHalfOpen: true, noDelay: true }, (client) => {
      if (isRefusing) resetConnection(client)
      else join(client)
    })
    const listen = Effect.callback<void>((resume) => {
      if (listener.listening) return resume(Effect.void)
      const fail = (error: Error) => resume(Effect.die(error))
      listener.once("error", fail).listen({ port, host: "127.0.0.1", backlog: 4096 }, () => {
        listener.off("error", fail)
        port = (listener.address() as AddressInfo).port
        resume(Effect.void)
      })
    })
    const close = () => {
      listener.close()
      reset()
    }
    yield* Effect.acquireRelease(listen, () => Effect.sync(close))
    return {
      port,
      roundTrip: () => spent.request.millis / spent.request.pieces + spent.reply.millis / spent.reply.pieces,
      clients: () => [...open].map(({ client }) => client).filter((client) => client.readable),
      set: (change) => {
        faults = { ...faults, ...change }
        for (const { down, up } of open) for (const lane of [up, down]) lane.move()
      },
      heal: (withheld) => {
        faults = healthy
        for (const connection of open) {
          if (withheld === "reset" && !(connection.up.isEmpty && connection.down.isEmpty)) cut(connection)
          connection.up.move()
          connection.down.move()
        }
      },
      reset,
      halfClose: () => {
        for (const { server } of open) server.end()
      },
      refuse: () => {
        isRefusing = true
        reset()
      },
      accept: () => {
        isRefusing = false
      },
      close,
      listen
    }
  })

/** The same URL, through a relay to its port. */
export const relayedUrl = (
  url: string,
  options?: RelayOptions
): Effect.Effect<Relay & { readonly url: string }, never, Scope.Scope> => {
  const { port } = new URL(url)
  return Effect.map(
    relay(Number(port), options),
    (made) => ({ ...made, url: url.replace(new RegExp(`:${port}(?=[/?#]|$)`), `:${made.port}`) })
  )
}

// internal

interface Connection {
  readonly client: Socket
  readonly server: Socket
  readonly up: Lane
  readonly down: Lane
}

interface Conditions {
  readonly isLost: (piece: Buffer) => boolean
  readonly isWithheld: () => boolean
  readonly delay: () => number
  readonly drip: () => number
  readonly spent: { millis: number; pieces: number }
  readonly timer: Timer
}

const nodeTimer: Timer = (millis, callBack) => {
  const timer = setTimeout(callBack, Math.ceil(millis))
  return () => clearTimeout(timer)
}

interface Piece {
  content: Buffer | "end" | "reset"
  readonly enteredAt: number
  dueAt: number
}

/** Bytes that one direction of one connection holds before its sender has to wait. */
const capacity = 1 << 20
/** Milliseconds between two drops. */
const dripEvery = 10

/** One direction of one connection. */
class Lane {
  private readonly from: Socket
  private readonly to: Socket
  private readonly conditions: Conditions
  private readonly waiting: Array<Piece> = []
  /** Bytes that have entered, and that the receiver's socket has not passed on yet. */
  private bytes = 0
  private cancelTimer: (() => void) | undefined

  constructor(from: Socket, to: Socket, conditions: Conditions) {
    this.from = from
    this.to = to
    this.conditions = conditions
    from.on("data", (piece: Buffer) => {
      if (conditions.isLost(piece)) return
      this.bytes += piece.length
      if (this.bytes >= capacity) from.pause()
      this.push(piece)
    })
    from.on("end", () => this.push("end"))
    // Data that was sent before the sender closed still arrives.
    from.on("error", () => this.push("reset"))
  }
  get isEmpty(): boolean {
    return this.waiting.length === 0
  }
  move(): void {
    while (this.cancelTimer === undefined && !this.conditions.isWithheld()) {
      const [piece] = this.waiting
      if (piece === undefined) return
      const remainingMillis = piece.dueAt - performance.now()
      if (remainingMillis <= 0) this.deliver(piece)
      else {
        this.cancelTimer = this.conditions.timer(remainingMillis, () => {
          this.cancelTimer = undefined
          this.move()
        })
      }
    }
  }
  stop(): void {
    this.cancelTimer?.()
    this.cancelTimer = undefined
    this.waiting.length = 0
  }
  private push(content: Piece["content"]): void {
    if (this.to.destroyed) {
      if (typeof content !== "string") this.passed(content)
      return
    }
    const enteredAt = performance.now()
    this.waiting.push({ content, enteredAt, dueAt: enteredAt + this.conditions.delay() })
    this.move()
  }
  private deliver(piece: Piece): void {
    const { content } = piece
    if (typeof content === "string") {
      this.waiting.shift()
      if (content === "end") this.to.end()
      // A reset throws away what the socket has not written yet.
      else if (this.to.writable && this.to.writableLength > 0) this.to.write("", () => resetConnection(this.to))
      else resetConnection(this.to)
      return
    }
    const maxBytes = Math.ceil(this.conditions.drip() * dripEvery) || content.length
    if (content.length > maxBytes) {
      piece.content = content.subarray(maxBytes)
      piece.dueAt = performance.now() + dripEvery
    } else {
      this.waiting.shift()
      if (piece.dueAt > piece.enteredAt) {
        this.conditions.spent.millis += performance.now() - piece.enteredAt
        this.conditions.spent.pieces++
      }
    }
    const part = content.subarray(0, maxBytes)
    if (this.to.writable) this.to.write(part, () => this.passed(part))
    else this.passed(part)
  }
  private passed(part: Buffer): void {
    this.bytes -= part.length
    if (this.bytes < capacity) this.from.resume()
  }
}
