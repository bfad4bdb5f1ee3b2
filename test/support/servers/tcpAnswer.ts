/** Sends a line over TCP. Returns the first reply, or "" if none comes within `millis`. */
import { Effect } from "effect"
import { connect } from "node:net"

export const tcpAnswer = (port: number, say: string, millis = 60_000): Effect.Effect<string> =>
  Effect.callback((resume) => {
    const socket = connect({ port, host: "127.0.0.1" })
    const done = (answer: string) => {
      socket.destroy()
      resume(Effect.succeed(answer))
    }
    socket.setTimeout(millis, () => done(""))
    socket.once("error", () => done(""))
    // A server that is killed before it answers ends the connection without an error.
    socket.once("close", () => done(""))
    socket.once("data", (data) => done(String(data)))
    socket.once("connect", () => socket.write(say))
    return Effect.sync(() => socket.destroy())
  })
