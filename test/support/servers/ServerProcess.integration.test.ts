import { assert, describe, it, vi } from "@effect/vitest"
import { Effect } from "effect"
import { redisServer } from "./RedisServer.ts"
import { freePort, isInstalled } from "./ServerProcess.ts"

/** Makes `port` the first candidate of the next `freePort`. */
const drawNext = (port: number) =>
  Effect.acquireRelease(
    Effect.sync(() => vi.spyOn(Math, "random").mockReturnValueOnce((port - 10_000 + 0.5) / 22_000)),
    (spy) => Effect.sync(() => spy.mockRestore())
  )

describe("the port of a test's server", () => {
  it.live.skipIf(!isInstalled("redis-server"))(
    "is given to no other test while that server is dead",
    () =>
      Effect.gen(function*() {
        const { kill, port } = yield* redisServer()
        yield* kill
        // A second copy of the module knows no recent ports, like another process.
        const copy = "./ServerProcess.ts?copy"
        const other = yield* Effect.promise((): Promise<{ freePort: typeof freePort }> => import(copy))
        yield* drawNext(port)
        assert.notStrictEqual(yield* other.freePort, port)
      })
  )

  it.live("is not given to a later test of the same process", () =>
    Effect.gen(function*() {
      const port = yield* Effect.scoped(freePort)
      yield* drawNext(port)
      assert.notStrictEqual(yield* freePort, port)
    }))

  it.live("is not one that fetch refuses", () =>
    Effect.gen(function*() {
      yield* drawNext(10_080)
      assert.notStrictEqual(yield* freePort, 10_080)
    }))
})
