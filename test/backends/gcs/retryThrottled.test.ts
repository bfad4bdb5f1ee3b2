import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Layer, Schedule, Stream } from "effect"
import { Job, Lock } from "effect-lock"
import * as Gcs from "effect-lock/layers/Gcs"
import { HttpClient } from "effect/http"
import { TestClock } from "effect/testing"
import { type Fault, GcsServer, problem } from "../../support/servers/GcsServer.ts"
import { google, open } from "./gcsLocks.ts"

const answer = (status: number, applied = false): Fault => ({ _tag: "Answer", reply: problem(status, ""), applied })

const layerOn = (server: GcsServer) =>
  Layer.provide(Gcs.layer({ bucket: "locks", storage: google }), Layer.succeed(HttpClient.HttpClient, server.client))

const runClock = Effect.forkChild(Effect.forever(TestClock.adjust(20)))

describe.each([429, 503])("HTTP %i", (status) => {
  it.effect("inspect, list, break, pause and resume retry it", () => {
    const server = new GcsServer()
    return Effect.gen(function*() {
      yield* runClock
      yield* (yield* open(server)).acquire("a")
      server.failNext("list", answer(status))
      const [held] = yield* Stream.runCollect(Lock.list())
      server.failNext("get", answer(status))
      assert.lengthOf(yield* Lock.inspect(held!.key), 1)
      server.failNext("delete", answer(status))
      assert.strictEqual(yield* Lock.break(held!.key, "a", { now: true }), "Broken")

      yield* Effect.timeoutOption(
        Job.schedule(Effect.void, "job", Schedule.cron("*/5 * * * * *"), { atMostFor: 1000 }),
        8000
      )
      server.failNext("get", answer(status))
      assert.strictEqual(yield* Job.pause("job", "1 hour"), "Paused")
      server.failNext("delete", answer(status))
      assert.strictEqual(yield* Job.resume("job"), "Resumed")
    }).pipe(Effect.provide(layerOn(server)))
  })

  it.effect("a bucket that keeps sending it is reported as Throttled, within the timeout", () => {
    const server = new GcsServer()
    server.fault = () => answer(status)
    return Effect.gen(function*() {
      yield* runClock
      assert.include((yield* Effect.flip(Lock.inspect("k"))).message, `Throttled: get: HTTP ${status}`)
      assert.isBelow(yield* Clock.currentTimeMillis, 5000)
    }).pipe(Effect.provide(layerOn(server)))
  })
})

it.effect("a break that was applied despite a 503 does not report NotHeld", () => {
  const server = new GcsServer()
  return Effect.gen(function*() {
    yield* runClock
    yield* (yield* open(server)).acquire("a")
    server.failNext("delete", answer(503, true))
    assert.propertyVal(yield* Effect.flip(Lock.break("k", "a", { now: true })), "outcome", "unknown")
  }).pipe(Effect.provide(layerOn(server)))
})

it.effect("a renewal that finds no object reports Gone at once, even if the read after it fails", () =>
  Effect.gen(function*() {
    const server = new GcsServer()
    const backend = yield* open(server)
    const { handle } = yield* backend.acquire("a")
    server.data.objects.clear()
    server.failNext("get", answer(503))
    assert.deepStrictEqual(yield* backend.renew("a", handle), { _tag: "Lost", reason: "Gone" })
  }))
