import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Option } from "effect"
import { Job } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { start } from "../../support/children.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"

/** Longer than the test, so a takeover can't be the result of an expiry. */
const ttl = 3_600_000

const takeovers = { leader: sized({ whole: 50, sample: 2 }), job: sized({ whole: 10, sample: 1 }) }

describe.skipIf(!isInstalled("redis-server"))("a process that gets SIGTERM", () => {
  for (const kind of ["leader", "job"] as const) {
    it.live(
      `a standby takes over from a terminated ${kind} before the ttl ends, with a larger token`,
      () =>
        Effect.gen(function*() {
          const { url } = yield* redisServer()
          const candidate = start(import.meta.resolve("./standbyWorker.ts"), [url, String(ttl), kind])
          let present = yield* candidate
          yield* present.expect("stands")
          let [token = ""] = yield* present.expect("has")
          for (let i = 0; i < takeovers[kind]; i++) {
            const next = yield* candidate
            yield* next.expect("stands")
            yield* present.signal("SIGTERM")
            const [larger = ""] = yield* next.expect("has")
            assert.isTrue(BigInt(larger) > BigInt(token), `${larger} after ${token}`)
            yield* present.expect("stopped")
            yield* present.ended
            present = next
            token = larger
          }
        }).pipe(Effect.scoped, Effect.provide(NodeServices.layer))
    )
  }

  it.live("a run with a gracePeriod finishes, and counts as done", () =>
    Effect.gen(function*() {
      const { url } = yield* redisServer()
      const child = yield* start(import.meta.resolve("./graceWorker.ts"), [url])
      yield* child.expect("begins")
      yield* child.signal("SIGTERM")
      yield* child.expect("terminated")
      yield* child.say("finish")
      yield* child.expect("finishes")
      yield* child.ended
      const { lastTick, running } = yield* Effect.provide(Job.status("report"), RedisLock.layer({ url }))
      assert.deepStrictEqual([Option.getOrThrow(lastTick).state, running], ["succeeded", Option.none()])
    }).pipe(Effect.scoped, Effect.provide(NodeServices.layer)))
})
