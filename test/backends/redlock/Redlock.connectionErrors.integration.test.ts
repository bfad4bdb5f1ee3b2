/** What went wrong on the way to a master, and whether anything can have been taken: at each stage of a connection. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import * as Redlock from "effect-lock/layers/Redlock"
import { handshakeReply, respServer } from "../../stress/fuzz/respServer.ts"
import {
  cutsWhenAsked,
  hasNoAddress,
  outcomeOfOneAttempt,
  refuses,
  saysNothing,
  server,
  type Stage
} from "../../support/servers/connectionFailures.ts"

const short = Duration.millis(900)
// A busy machine is to greet before that is over.
const longer = Duration.millis(2500)

/** Greets as a Redis does, and answers scripts so; `undefined` hangs up. */
const greeting = (answer: string | undefined): Stage =>
  Effect.map(
    respServer((words) => words[0]?.startsWith("eval") === true ? answer : handshakeReply(words)),
    ({ port }) => ({ host: "127.0.0.1", port })
  )

const stages: ReadonlyArray<readonly [stage: string, at: Stage, expected: string, patience?: Duration.Duration]> = [
  ["refuses the connection", refuses, "Unreachable, none"],
  ["has no address", hasNoAddress, "Unreachable, none"],
  ["hangs up at once", server((socket) => socket.destroy()), "Unreachable, none"],
  ["cuts the greeting", cutsWhenAsked, "Unreachable, none"],
  ["does not greet", saysNothing, "Unreachable, none", short],
  [
    "wants a password",
    Effect.map(respServer(() => "-NOAUTH Authentication required.\r\n"), ({ port }) => ({ host: "127.0.0.1", port })),
    "Unauthorized, none"
  ],
  ["allows no scripts", greeting("-NOPERM this user has no permissions\r\n"), "Unauthorized, none"],
  // Its release is sent again and again for twice that.
  [
    "cuts the connection when it is asked for a lock",
    greeting(undefined),
    "Unreachable, unknown, release logged",
    longer
  ],
  ["says nothing when it is asked for a lock", greeting(""), "TimedOut, unknown, release logged", longer]
]

describe("a master that", { concurrent: true }, () => {
  it.live.each(stages)("%s", ([, at, expected, patience]) =>
    Effect.gen(function*() {
      const { host, port } = yield* at
      const backend = Redlock.make({
        nodes: [`redis://${host}:${port}`],
        restartGuard: false,
        maxTtl: "1 day",
        perNodeTimeout: "3 seconds"
      })
      assert.strictEqual(yield* outcomeOfOneAttempt(backend, patience), expected)
    }))
})
