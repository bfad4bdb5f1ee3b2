/**
 * Implements `RedisClient` with node-redis, on connections that never reconnect. `effectRedis.ts` replaces a lost one,
 * so nothing waits in an offline queue, and nothing is sent twice.
 */
import * as Cause from "effect/Cause"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import { RedisError, type RedisMessage } from "effect/persistence/Redis"
import * as Queue from "effect/Queue"
import type * as Scope from "effect/Scope"
import type { RedisClientOptions } from "redis"
import type { Reloaded } from "../../support/connection/rotatingTls.ts"
import { maxBatchSize, type RedisClient } from "./client.ts"
import * as EffectRedis from "./effectRedis.ts"

/** Where the connections come from: an application's client, or a URL. */
export interface Source {
  /** Returns the driver's options. It is called for each connection, because a certificate may have been replaced. */
  readonly options: () => RedisClientOptions
  /** Makes a client that is not connected yet. */
  readonly create: (options: RedisClientOptions) => Connection
  readonly reloadedTls: Reloaded
}

/** What we use of a client that `create` has made. */
export interface Connection {
  readonly isOpen: boolean
  on(event: "error", listener: (error: unknown) => void): unknown
  connect(): Promise<unknown>
  sendCommand(args: ReadonlyArray<string>): Promise<unknown>
  subscribe(channel: string, listener: (message: string) => void): Promise<unknown>
  destroy(): void
}

/** Makes a client that connects at its first command. */
export const connect = (source: Source): Effect.Effect<RedisClient, never, Scope.Scope> =>
  Effect.suspend(() => {
    const { keyPrefix = "", socket = {} } = source.options()
    const reserve = Effect.map(open(source), (connection): EffectRedis.Connection => ({
      send: inBatches((args, onExit) =>
        void connection.sendCommand(args).then(
          (reply) => onExit(Exit.succeed(reply)),
          (cause) => onExit(Exit.fail(new RedisError({ cause })))
        )
      ),
      onLost: (listener) => void connection.on("error", listener)
    }))
    return EffectRedis.connect(
      { reserve, subscribe: (channel) => subscribe(source, channel) },
      {
        endpoint: endpointOf(socket),
        keyPrefix: String(keyPrefix),
        mayRenameKeys: false,
        isEncrypted: socket.tls === true,
        reloadedTls: source.reloadedTls
      }
    )
  })

/**
 * node-redis writes all commands of an event loop turn at once, so client and server would take turns instead of working
 * in parallel. The commands beyond `maxBatchSize` therefore go out in the next turn, all of them and in their order.
 */
const inBatches = (send: EffectRedis.Connection["send"]): EffectRedis.Connection["send"] => {
  let batchSize = 0
  const nextBatch: Array<Parameters<typeof send>> = []
  const startNextBatch = (): void => {
    batchSize = nextBatch.length
    for (const command of nextBatch.splice(0)) send(...command)
    if (batchSize > 0) afterWrite(startNextBatch)
  }
  return (args, onExit) => {
    if (batchSize >= maxBatchSize) return void nextBatch.push([args, onExit])
    send(args, onExit)
    if (batchSize++ === 0) afterWrite(startNextBatch)
  }
}

/** Calls `next` once node-redis has written the commands that it has got so far, which it does in `setImmediate`. */
// oxlint-disable-next-line no-restricted-globals -- The driver's timer is not Effect's.
const afterWrite = (next: () => void): void => void setImmediate(next)

const attempt = <A>(send: () => Promise<A>): Effect.Effect<A, RedisError> =>
  Effect.tryPromise({ try: send, catch: (cause) => new RedisError({ cause }) })

const endpointOf = (socket: object): string => {
  const { host = "localhost", path, port = 6379 }: { host?: string; path?: string; port?: number } = socket
  return path ?? `${host.includes(":") ? `[${host}]` : host}:${port}`
}

// These replace the application's settings for replies, timeouts and caching. `maintNotifications` would let the driver
// move to a server that we have not checked. The type is `object`, because the driver's types forbid `undefined`.
const enforcedOptions: object = {
  clientSideCache: undefined,
  commandOptions: { timeout: undefined },
  commandsQueueMaxLength: undefined,
  emitInvalidate: false,
  maintNotifications: "disabled"
}
const enforcedSocketOptions: object = { reconnectStrategy: false, socketTimeout: undefined }

/** A login may take this many milliseconds even if `connectTimeout` is shorter, since that option does not cover it. */
const minLoginTimeout = 5000

const open = Effect.fnUntraced(function*(source: Source): Effect.fn.Return<Connection, RedisError, Scope.Scope> {
  // `destroy` does not reach a socket that is still connecting, but this signal does.
  const signal = yield* Effect.abortSignal
  const options = source.options()
  const socket = { ...options.socket, ...enforcedSocketOptions, signal }
  const connection = source.create({ ...options, ...enforcedOptions, socket })
  // Each failure also reaches the caller of a command.
  connection.on("error", () => {})
  yield* Effect.addFinalizer(() => Effect.sync(() => connection.isOpen && connection.destroy()))
  yield* Effect.timeoutOrElse(attempt(() => connection.connect()), {
    duration: Math.max(options.socket?.connectTimeout ?? 0, minLoginTimeout),
    orElse: () => Effect.fail(new RedisError({ cause: { code: "ETIMEDOUT" } }))
  })
  // The driver's option `name` would fail the login of a user who may not run CLIENT SETNAME.
  if (options.name === undefined) connection.sendCommand(["CLIENT", "SETNAME", "effect-lock"]).catch(() => {})
  return connection
})

const subscribe = Effect.fnUntraced(function*(
  source: Source,
  channel: string
): Effect.fn.Return<Queue.Dequeue<RedisMessage, RedisError>, RedisError, Scope.Scope> {
  const messages = yield* Queue.unbounded<RedisMessage, RedisError>()
  const connection = yield* open(source)
  connection.on("error", (cause) => Queue.failCauseUnsafe(messages, Cause.fail(new RedisError({ cause }))))
  yield* attempt(() => connection.subscribe(channel, (message) => Queue.offerUnsafe(messages, { channel, message })))
  return messages
})
