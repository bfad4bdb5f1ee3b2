/** Takeover after a crash by a process whose memory of observations is full. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { TestClock } from "effect/testing"
import * as Observations from "../../../src/backends/support/expiry/observations.ts"
import { processOn } from "../../support/backends/kubernetesLocks.ts"
import { crashed, tryOnce } from "./singleAttempts.ts"

it.effect("a process takes over although it has read more held locks than it can remember", () =>
  Effect.gen(function*() {
    const { api } = yield* crashed
    assert.strictEqual(yield* tryOnce(api), "Held")
    yield* TestClock.adjust("21 seconds")
    const holder = yield* processOn(api)
    const one = yield* processOn(api)
    for (let index = 0; index <= Observations.capacity; index++) {
      const key = `held-${index}`
      yield* holder.acquire(key, { key })
      yield* one.expectRefusal(`look-${key}`, { key })
    }
    yield* one.acquire("next")
  }))
