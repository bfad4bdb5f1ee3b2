/** A port on which no server listens. */
import { Effect, type Scope } from "effect"
import { connect, createServer, type Socket } from "node:net"

const localhost = "127.0.0.1"

interface Ends {
  readonly port: number
  readonly close: () => void
}

/**
 * Refuses every connection. No other server can take the port meanwhile, because it is the local end of an open
 * connection.
 */
export const closedPort: Effect.Effect<number, never, Scope.Scope> = Effect.map(
  Effect.acquireRelease(
    Effect.callback<Ends>((resume) => {
      let far: Socket | undefined
      const server = createServer((socket) => {
        far = socket.on("error", () => {})
      })
      server.listen(0, localhost, () => {
        const address = server.address()
        const near = connect({ host: localhost, port: typeof address === "object" ? address?.port ?? 0 : 0 })
        const close = () => {
          near.destroy()
          far?.destroy()
          server.close()
        }
        near.once("connect", () => resume(Effect.succeed({ port: near.localPort ?? 0, close })))
      })
    }),
    ({ close }) => Effect.sync(close)
  ),
  ({ port }) => port
)
