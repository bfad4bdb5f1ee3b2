/** Counts the requests to an HTTP server, and the bytes in both directions, including headers. */
import { Effect, type Scope } from "effect"
import { relayedUrl } from "../../test/support/servers/relay.ts"

export interface Traffic {
  readonly requests: number
  readonly sent: number
  readonly received: number
}

export interface Counted {
  readonly url: string
  /** The traffic since the previous call. */
  readonly take: () => Traffic
}

/** A request begins with its request line. No body looks like one. */
const requestLine = /(?:^|\n)(?:GET|HEAD|POST|PUT|PATCH|DELETE) \S+ HTTP\/1\.1\r\n/g

export const httpRequestsIn = (piece: Buffer): number => piece.toString("latin1").match(requestLine)?.length ?? 0

export const countTraffic = (target: string): Effect.Effect<Counted, never, Scope.Scope> =>
  Effect.gen(function*() {
    let [requests, sent, received] = [0, 0, 0]
    const { url } = yield* relayedUrl(target, {
      onPiece: (piece, direction) => {
        if (direction === "reply") received += piece.length
        else {
          sent += piece.length
          requests += httpRequestsIn(piece)
        }
      }
    })
    const take = () => {
      const traffic = { requests, sent, received }
      ;[requests, sent, received] = [0, 0, 0]
      return traffic
    }
    return { url, take }
  })
