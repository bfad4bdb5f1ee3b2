/** A job's options are checked against `maxTtl` before its first tick, without a request. */
import { assert, it } from "@effect/vitest"
import { Effect, Layer } from "effect"
import { Job } from "effect-lock"
import * as Redlock from "effect-lock/layers/Redlock"
import { closedPort } from "../../support/servers/closedPort.ts"

it.effect.each(
  [
    [{ ifCrashed: "skip", atLeastFor: "1 hour" }, /^atLeastFor is 1h.* maxTtl, 5m, because ifCrashed.*job "k"/],
    [{ ttl: "6 minutes" }, /^ttl is 6m.* maxTtl, 5m.*\?maxTtl=/],
    [{ ifCrashed: "skip", atLeastFor: "5 minutes" }, /^$/],
    [{ atLeastFor: "1 hour" }, /^$/]
  ] as const
)(
  "a job is refused at its start only if Redlock would reject its ttl: %j",
  ([options, expected]) =>
    Effect.gen(function*() {
      const locks = Redlock.layer({ nodes: [`redis://127.0.0.1:${yield* closedPort}`] })
      const job = Job.layer(Effect.void, "k", Job.every("1 day"), { atMostFor: "1 minute", ...options })
      const refusal = yield* Effect.match(Layer.build(Layer.provide(job, locks)), {
        onSuccess: () => "",
        onFailure: ({ message }) => message
      })
      assert.match(refusal, expected)
    })
)
