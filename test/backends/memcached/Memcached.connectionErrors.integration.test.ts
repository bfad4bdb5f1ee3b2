/** What went wrong on the way to a memcached, and whether anything can have been taken: at each stage of a connection. */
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

/** Greets as a memcached does, and leaves the rest to `answer`. */
const greeting = (answer: (socket: Parameters<Parameters<typeof server>[0]>[0]) => void): Stage =>
  server((socket) =>
    socket.on("data", (chunk) => {
      const settings = "STAT evictions on\r\nSTAT item_size_max 1048576\r\nSTAT slab_chunk_max 524288\r\nEND\r\n"
      if (String(chunk).startsWith("mn")) socket.write(`MN\r\n${settings}`)
      else answer(socket)
    })
  )

const short = Duration.millis(900)
// A busy machine is to greet before that is over.
const longer = Duration.millis(2500)

const stages: ReadonlyArray<readonly [stage: string, at: Stage, expected: string, patience?: Duration.Duration]> = [
  ["refuses the connection", refuses, "Unreachable, none"],
  ["has no address", hasNoAddress, "Unreachable, none"],
  ["hangs up at once", server((socket) => socket.destroy()), "Unreachable, none"],
  ["cuts the greeting", cutsWhenAsked, "Unreachable, none"],
  ["does not greet", saysNothing, "Unreachable, none", short],
  ["wants a password", server((socket) => socket.write("CLIENT_ERROR unauthenticated\r\n")), "Unauthorized, none"],
  [
    "cuts the connection when it was asked for a lock",
    greeting((socket) => socket.resetAndDestroy()),
    "Unreachable, unknown, release logged",
    // Its release is sent again and again for twice that.
    longer
  ],
  ["says nothing when it was asked for a lock", greeting(() => {}), "TimedOut, unknown, release logged", longer]
]

describe("a memcached that", { concurrent: true }, () => {
  it.live.each(stages)("%s", ([, at, expected, patience]) =>
    Effect.gen(function*() {
      assert.strictEqual(yield* outcomeOfOneAttempt(Memcached.make(yield* at), patience), expected)
    }))

  it.live("does not speak TLS", () =>
    Effect.gen(function*() {
      const plain = yield* server((socket) => socket.on("data", () => socket.write("ERROR\r\n")))
      assert.strictEqual(yield* outcomeOfOneAttempt(Memcached.make({ ...plain, tls: true })), "Misconfigured, none")
    }))
})
