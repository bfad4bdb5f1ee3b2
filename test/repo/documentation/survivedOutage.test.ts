/** docs/locks.md says how long an outage a holder survives, so that a reader can choose a `ttl`. */
import { assert, it } from "@effect/vitest"
import { Effect, Fiber, Logger } from "effect"
import { Lock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { FaultyBackend } from "effect-lock/testing"
import { TestClock } from "effect/testing"
import { sectionOf } from "../../support/pages/pages.ts"

const survives = (fault: "Outage" | "Hang", ttl: number, start: number) =>
  Effect.gen(function*() {
    const network = yield* FaultyBackend.FaultyBackend
    const holder = yield* Effect.forkChild(Effect.isSuccess(Lock.guard(Effect.sleep(2 * ttl), "k", { ttl })))
    yield* TestClock.adjust(start)
    yield* network.inject({ _tag: fault })
    yield* TestClock.adjust(ttl / 2)
    yield* network.heal
    yield* TestClock.adjust(2 * ttl)
    return yield* Fiber.join(holder)
  }).pipe(Effect.provide([FaultyBackend.layer(Memory.layer()), Logger.layer([])]))

it.effect.each(["Outage", "Hang"] as const)(
  "a holder survives the fault %s for half of its ttl",
  (fault) =>
    Effect.gen(function*() {
      assert.include(sectionOf("docs/locks.md", "Options"), "survives an outage of up to half this time")
      const lost = []
      for (const ttl of [3000, 10_000, 15_000, 30_000, 60_000, 300_000]) {
        // The outage begins at various times before the first renewal.
        for (const part of [0.01, 0.1, 0.2, 0.25, 0.3, 0.33]) {
          if (!(yield* survives(fault, ttl, part * ttl))) lost.push({ ttl, part })
        }
      }
      assert.deepStrictEqual(lost, [])
    })
)
