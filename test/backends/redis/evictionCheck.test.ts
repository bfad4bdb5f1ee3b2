/** The callers on a new connection share one eviction check. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Fiber } from "effect"
import { TimedOut } from "effect-lock"
import { TestClock } from "effect/testing"
import { EvictionCheck } from "../../../src/backends/redis/evictionCheck.ts"
import { immediately } from "../../support/immediately.ts"
import { fakeClient } from "./fakeClient.ts"

/** A server that answers `INFO` after 100 ms. */
const setUp = Effect.gen(function*() {
  const server = { info: "", commands: 0, connection: 1 }
  const client = fakeClient({
    connections: () => server.connection,
    command: (_name, _args, after) => {
      server.commands++
      return Duration.toMillis(after) < 100
        ? Effect.delay(Effect.fail(new TimedOut({ after, detail: "no answer" })), after)
        : Effect.delay(Effect.succeed(server.info), 100)
    }
  })
  const [check, clock] = [new EvictionCheck(client, false), yield* Clock.Clock]
  const start = (timeout = 1000) =>
    check.run(Duration.millis(timeout), clock).pipe(
      Effect.match({ onSuccess: () => "passed", onFailure: ({ _tag }): string => _tag }),
      Effect.forkChild(immediately)
    )
  return { server, start }
})

const outcomes = (...callers: ReadonlyArray<Fiber.Fiber<string>>) =>
  Effect.andThen(TestClock.adjust(1000), Effect.forEach(callers, Fiber.join))

describe("the eviction check", () => {
  it.effect("sends one INFO for all callers, even if the first is interrupted", () =>
    Effect.gen(function*() {
      const { server, start } = yield* setUp
      const [first, ...others] = yield* Effect.replicateEffect(start(), 50)
      yield* Fiber.interrupt(first!)
      assert.deepStrictEqual(yield* outcomes(...others), Array(49).fill("passed"))
      assert.strictEqual(server.commands, 1)
    }))

  it.effect("fails all callers on a server that evicts, and asks again for the next", () =>
    Effect.gen(function*() {
      const { server, start } = yield* setUp
      server.info = "maxmemory:1\nmaxmemory_policy:allkeys-lru"
      assert.deepStrictEqual(yield* outcomes(yield* start(), yield* start()), ["Misconfigured", "Misconfigured"])
      server.info = ""
      assert.deepStrictEqual(yield* outcomes(yield* start()), ["passed"])
      assert.strictEqual(server.commands, 2)
    }))

  it.effect("gives each caller its own timeout", () =>
    Effect.gen(function*() {
      const { start } = yield* setUp
      assert.deepStrictEqual(yield* outcomes(yield* start(50), yield* start()), ["TimedOut", "passed"])
      assert.deepStrictEqual(yield* outcomes(yield* start(), yield* start(50)), ["passed", "TimedOut"])
    }))

  it.effect("is not shared with a caller on a later connection", () =>
    Effect.gen(function*() {
      const { server, start } = yield* setUp
      const first = yield* start()
      server.connection++
      yield* outcomes(first, yield* start())
      assert.strictEqual(server.commands, 2)
    }))
})
