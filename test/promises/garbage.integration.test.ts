import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { succeed } from "../support/command.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"

// With a large heap and no background threads, only the worker's own collections run, whatever the machine's speed.
const flags = [
  "--expose-gc",
  "--min-semi-space-size=32",
  "--initial-old-space-size=512",
  "--single-threaded",
  "--no-opt"
]

it.live.skipIf(!isInstalled("redis-server"))(
  "finished calls stay out of V8's old generation",
  () =>
    Effect.gen(function*() {
      const { url } = yield* redisServer()
      const args = [...flags, "--conditions=effect-lock-source", "garbage.worker.ts", url]
      const { stdout } = yield* Effect.promise(() => succeed(process.execPath, args, { cwd: import.meta.dirname }))
      assert.closeTo(Number.parseFloat(stdout), 0, 10_000)
    })
)
