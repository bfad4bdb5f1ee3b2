import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { connect, createServer } from "node:net"
import { deafPort } from "./deafPort.ts"

const failureOf = (start: (fail: (error: NodeJS.ErrnoException) => void, done: () => void) => void) =>
  Effect.callback<string>((resume) =>
    start((error) => resume(Effect.succeed(error.code ?? "")), () => resume(Effect.succeed("it was done")))
  )

it.live("a deaf port refuses every connection, and no server can have it", () =>
  Effect.gen(function*() {
    const port = yield* deafPort
    const connecting = failureOf((fail, done) => connect({ host: "127.0.0.1", port }, done).on("error", fail))
    const listening = failureOf((fail, done) => createServer().on("error", fail).listen(port, "127.0.0.1", done))
    assert.deepStrictEqual([yield* connecting, yield* listening], ["ECONNREFUSED", "EADDRINUSE"])
  }))
