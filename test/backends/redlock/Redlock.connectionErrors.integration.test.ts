/** The error and its outcome at each stage at which the connection to a master can fail. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import * as Redlock from "effect-lock/layers/Redlock"
import {
  type Address,
  cutsOnRequest,
  hasNoAddress,
  outcomeAfterCut,
  outcomeAfterHandshake,
  outcomeOfOneAttempt,
  refuses,
  saysNothing,
  server,
  type Stage
} from "../../support/servers/connectionFailures.ts"
import { handshakeReply, respServer } from "../../support/servers/respServer.ts"

type OutcomeOf = (
  backend: Parameters<typeof outcomeOfOneAttempt>[0],
  at: Address
) => ReturnType<typeof outcomeOfOneAttempt>

const patiently: OutcomeOf = (backend) => outcomeOfOneAttempt(backend)
const impatiently: OutcomeOf = (backend) => outcomeOfOneAttempt(backend, Duration.millis(900))

/** Completes the handshake of Redis, and gives `answer` to scripts. `undefined` closes the connection. */
const greeting = (answer: string | undefined): Stage =>
  Effect.gen(function*() {
    let gotRequest = false
    const { port } = yield* respServer((words) => {
      if (words[0]?.startsWith("eval") !== true) return handshakeReply(words)
      gotRequest = true
      return answer
    })
    return { host: "127.0.0.1", port, gotRequest: () => gotRequest }
  })

const stages: ReadonlyArray<readonly [stage: string, at: Stage, expected: string, outcomeOf?: OutcomeOf]> = [
  ["refuses the connection", refuses, "Unreachable, none"],
  ["has no address", hasNoAddress, "Unreachable, none"],
  ["hangs up at once", server((socket) => socket.destroy()), "Unreachable, none"],
  ["closes during the handshake", cutsOnRequest, "Unreachable, none"],
  ["does not answer the handshake", saysNothing, "Unreachable, none", impatiently],
  [
    "wants a password",
    Effect.map(respServer(() => "-NOAUTH Authentication required.\r\n"), ({ port }) => ({ host: "127.0.0.1", port })),
    "Unauthorized, none"
  ],
  ["allows no scripts", greeting("-NOPERM this user has no permissions\r\n"), "Unauthorized, none"],
  // The release is retried for twice the timeout.
  [
    "cuts the connection when it is asked for a lock",
    greeting(undefined),
    "Unreachable, unknown, release logged",
    outcomeAfterCut
  ],
  ["does not answer an attempt", greeting(""), "TimedOut, unknown, release logged", outcomeAfterHandshake]
]

describe("connection errors of a Redlock master", { concurrent: true }, () => {
  it.live.each(stages)(
    "the error has the right reason and outcome if the master %s",
    ([, at, expected, outcomeOf = patiently]) =>
      Effect.gen(function*() {
        const address = yield* at
        const backend = Redlock.make({
          nodes: [`redis://${address.host}:${address.port}`],
          restartGuard: false,
          maxTtl: "1 day",
          perNodeTimeout: "3 seconds"
        })
        assert.strictEqual(yield* outcomeOf(backend, address), expected)
      })
  )
})
