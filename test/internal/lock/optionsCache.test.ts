import { assert, it } from "@effect/vitest"
import { Duration, Effect, Schedule } from "effect"
import { LockBackend, type LockOptions } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { checkRequest } from "../../../src/internal/lock/taking/request.ts"

const resolved = (options: LockOptions) => checkRequest(LockBackend, "k", options)

it.effect("options with a reused Schedule or Duration are validated once", () =>
  Effect.gen(function*() {
    for (const options of [{ ttl: Duration.seconds(5) }, { schedule: Schedule.spaced(10) }]) {
      assert.strictEqual(yield* resolved({ ...options }), yield* resolved({ ...options }))
    }
    assert.strictEqual((yield* resolved({ ttl: Duration.seconds(6) })).ttl, 6000)
  }).pipe(Effect.provide(Memory.layer())))

it.effect("options with a mutable value are validated on each call", () =>
  Effect.gen(function*() {
    const ttl = { seconds: 5 }
    yield* resolved({ ttl })
    ttl.seconds = 6
    assert.strictEqual((yield* resolved({ ttl })).ttl, 6000)
  }).pipe(Effect.provide(Memory.layer())))
