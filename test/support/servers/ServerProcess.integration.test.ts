import { assert, describe, it, vi } from "@effect/vitest"
import { Effect } from "effect"
import { redisServer } from "./RedisServer.ts"
import { freePort, isInstalled } from "./ServerProcess.ts"

describe.skipIf(!isInstalled("redis-server"))("the port of a test's server", () => {
  it.live("is given to no other test while that server is dead", () =>
    Effect.gen(function*() {
      const random = yield* Effect.acquireRelease(
        Effect.sync(() => vi.spyOn(Math, "random")),
        (spy) => Effect.sync(() => spy.mockRestore())
      )
      const { kill, port } = yield* redisServer()
      yield* kill
      random.mockReturnValueOnce((port - 10_000 + 0.5) / 22_000)
      assert.notStrictEqual(yield* freePort, port)
    }))
})
