/**
 * The sockets of a MySQL client. mysql2 only ends its own half of a connection, so a silent one would keep the process
 * alive after its pool has closed.
 */
import * as Effect from "effect/Effect"
import type * as Scope from "effect/Scope"
import * as Net from "node:net"

/** The option `stream` of mysql2. Its sockets are destroyed when the scope closes. */
export const socketsTo = (
  server: { readonly host: string; readonly port: number } | { readonly path: string }
): Effect.Effect<() => Net.Socket, never, Scope.Scope> =>
  Effect.suspend(() => {
    const open = new Set<Net.Socket>()
    const connect = () => {
      const socket = Net.connect(server)
      // mysql2 does not pass an IP address on to TLS. Node.js then checks the certificate for this, or for "localhost".
      if ("host" in server) Object.assign(socket, { _host: server.host })
      socket.setNoDelay(true)
      socket.once("connect", () => socket.setKeepAlive(true))
      open.add(socket)
      return socket.once("close", () => open.delete(socket))
    }
    // The pool reports its end just before it says goodbye on the last connection.
    const destroy = Effect.andThen(Effect.yieldNow, Effect.sync(() => open.forEach((socket) => socket.destroy())))
    return Effect.as(Effect.addFinalizer(() => destroy), connect)
  })
