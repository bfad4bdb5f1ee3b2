/** Our locks beside the real clients of other libraries. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { holderOf } from "../../../support/backends/operations.ts"
import { budget, isInstalled, start, ttl } from "../../../support/backends/redisLocks.ts"
import { until } from "../../../support/until.ts"
import { hasRedisPy, redisPy, redisSemaphore, redlock, type TryLock } from "./otherLibraries.ts"

const page = readFileSync(path.join(import.meta.dirname, "../../../../docs/backends/redis.md"), "utf8")

/** The value of `alsoLock` that the page's table gives for a library's lock `report`. */
const documentedFor = (library: string): string | ReadonlyArray<string> =>
  JSON.parse(new RegExp(`^\\| [^|]*${library}[^|]* \\| [^|]* \\| \`([^\`]*)\``, "m").exec(page)![1]!)

const libraries = [
  { name: "redlock", connect: redlock, isThere: true },
  { name: "redis-semaphore", connect: redisSemaphore, isThere: true },
  { name: "redis-py", connect: redisPy, isThere: hasRedisPy }
]

describe.skipIf(!isInstalled("redis-server"))("Redis with alsoLock, beside real clients", { concurrent: true }, () => {
  for (const { connect, isThere, name } of libraries) {
    it.live.skipIf(!isThere)(
      `${name} and we exclude each other, with the value from the page`,
      () =>
        Effect.gen(function*() {
          const { open, server: { port } } = yield* start()
          const tryLock = yield* connect(port, "report")
          const ours = (yield* open({ alsoLock: documentedFor(name) })).with({ key: "report" })
          const { handle } = yield* ours.acquire("a")
          assert.isUndefined(yield* tryLock)
          yield* ours.release("a", handle)

          const release = yield* tryLock
          assert.isDefined(release)
          assert.strictEqual(holderOf(yield* ours.tryAcquire("b")), "another-library")
          // The control: without the option, both hold the lock.
          const plain = (yield* open()).with({ key: "report" })
          yield* plain.release("c", (yield* plain.acquire("c")).handle)
          yield* release
          yield* ours.acquire("d")
        })
    )
  }

  it.live.skipIf(!hasRedisPy)(
    "three libraries and two of our backends lose no update of one counter",
    () =>
      Effect.gen(function*() {
        const { open, server: { port }, visitor: { call } } = yield* start()
        const rounds = 30
        const increment = Effect.gen(function*() {
          const value = Number(yield* call("GET", "counter"))
          yield* Effect.sleep("2 millis")
          yield* call("SET", "counter", value + 1)
        })
        const underTheirs = (tryLock: TryLock) =>
          Effect.flatMap(
            until("the other library gets the lock", tryLock, (release) => release !== undefined),
            (release) => Effect.andThen(increment, release!)
          )
        const underOurs = Effect.map(
          open({ alsoLock: "mutex:*" }),
          ({ backend }) =>
            Lock.guard(increment, "k", { ttl, operationTimeout: budget }).pipe(
              Effect.provideService(LockBackend, backend)
            )
        )
        const callers: ReadonlyArray<Effect.Effect<unknown, unknown>> = [
          underTheirs(yield* redlock(port, "mutex:k")),
          underTheirs(yield* redisSemaphore(port, "k")),
          underTheirs(yield* redisPy(port, "mutex:k")),
          yield* underOurs,
          yield* underOurs
        ]
        // All callers compete in each round, so none can finish before the others have begun.
        yield* Effect.replicateEffect(Effect.all(callers, { concurrency: "unbounded" }), rounds)
        assert.strictEqual(Number(yield* call("GET", "counter")), rounds * callers.length)
      })
  )
})
