/** The error and its outcome at each stage at which the connection to memcached can fail. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import * as Memcached from "effect-lock/layers/Memcached"
import {
  cutsWhenAsked,
  hasNoAddress,
  outcomeOfOneAttempt,
  refuses,
  saysNothing,
  server,
  type Stage
} from "../../support/servers/connectionFailures.ts"

/** Completes the handshake of memcached, and leaves the rest to `answer`. */
const greeting = (answer: (socket: Parameters<Parameters<typeof server>[0]>[0]) => void): Stage =>
  server((socket) =>
    socket.on("data", (chunk) => {
      const settings = "STAT evictions on\r\nSTAT item_size_max 1048576\r\nSTAT slab_chunk_max 524288\r\nEND\r\n"
      if (String(chunk).startsWith("mn")) socket.write(`MN\r\n${settings}`)
      else answer(socket)
    })
  )

const short = Duration.millis(900)
// Leaves a busy machine the time for the handshake.
const longer = Duration.millis(2500)

const stages: ReadonlyArray<readonly [stage: string, at: Stage, expected: string, patience?: Duration.Duration]> = [
  ["refuses the connection", refuses, "Unreachable, none"],
  ["has no address", hasNoAddress, "Unreachable, none"],
  ["hangs up at once", server((socket) => socket.destroy()), "Unreachable, none"],
  ["closes during the handshake", cutsWhenAsked, "Unreachable, none"],
  ["does not answer the handshake", saysNothing, "Unreachable, none", short],
  ["wants a password", server((socket) => socket.write("CLIENT_ERROR unauthenticated\r\n")), "Unauthorized, none"],
  [
    "cuts the connection when it was asked for a lock",
    greeting((socket) => socket.resetAndDestroy()),
    "Unreachable, unknown, release logged",
    // The release is retried for twice the timeout.
    longer
  ],
  ["does not answer an attempt", greeting(() => {}), "TimedOut, unknown, release logged", longer]
]

describe("connection errors of Memcached", { concurrent: true }, () => {
  it.live.each(stages)(
    "the error has the right reason and outcome if the server %s",
    ([, at, expected, patience]) =>
      Effect.gen(function*() {
        assert.strictEqual(yield* outcomeOfOneAttempt(Memcached.make(yield* at), patience), expected)
      })
  )

  it.live("the call fails with Misconfigured if the server does not speak TLS", () =>
    Effect.gen(function*() {
      const plain = yield* server((socket) => socket.on("data", () => socket.write("ERROR\r\n")))
      assert.strictEqual(yield* outcomeOfOneAttempt(Memcached.make({ ...plain, tls: true })), "Misconfigured, none")
    }))
})
