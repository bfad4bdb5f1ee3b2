/** A job's options are checked against `maxTtl` before its first tick, without a request. */
import { assert, it } from "@effect/vitest"
import { Effect, Layer, Schedule } from "effect"
import { Job } from "effect-lock"
import * as Redlock from "effect-lock/layers/Redlock"
import { logged } from "../../support/logged.ts"
import { closedPort } from "../../support/servers/closedPort.ts"

it.effect.each(
  [
    [{ ifCrashed: "skip", atLeastFor: "1 hour" }, /^job "k" can never run: .* atLeastFor \(1h\) .* maxTtl \(5m\)/],
    [{ ttl: "6 minutes" }, /^job "k" can never run: its ttl \(6m\)/],
    [{ ifCrashed: "skip", atLeastFor: "5 minutes" }, /^$/],
    [{ atLeastFor: "1 hour" }, /^$/]
  ] as const
)("a job warns at its start only if Redlock would reject its ttl: %j", ([options, expected]) =>
  Effect.gen(function*() {
    const locks = Redlock.layer({ nodes: [`redis://127.0.0.1:${yield* closedPort}`] })
    const job = Job.layer(Effect.void, "k", Schedule.spaced("1 day"), { atMostFor: "1 minute", ...options })
    const { lines, result } = yield* logged(Layer.build(Layer.provide(job, locks)))
    assert.strictEqual(result._tag, "Success")
    assert.match(lines.filter((line) => line.includes("maxTtl")).join(), expected)
  }))
