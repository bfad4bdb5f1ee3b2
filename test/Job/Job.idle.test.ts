/** `pollEvery: Infinity` stops a job's polls between ticks, but only once nothing depends on them. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Option, Schedule } from "effect"
import { Job } from "effect-lock"
import { TestClock } from "effect/testing"
import type { Service } from "../support/stubBackend.ts"
import { instances, pass } from "./instances.ts"
import { operatorOf } from "./operators.ts"

const sleeps = { pollEvery: Infinity }

/** Notes the minutes in which an instance reads from the server. */
const readsInto = (minutes: Set<number>) => (real: Service): Partial<Service> => ({
  inspect: (request) =>
    Effect.flatMap(Clock.currentTimeMillis, (now) => {
      minutes.add(Math.floor(now / 60_000))
      return real.inspect(request)
    })
})

describe("a job with pollEvery: Infinity", () => {
  it.effect("neither the runner nor a standby polls between ticks", () =>
    Effect.gen(function*() {
      const { begin, begun, lines } = yield* instances
      const minutes = new Set<number>()
      yield* pass(40)
      yield* begin("a", Effect.sleep("10 seconds"), sleeps, readsInto(minutes))
      yield* begin("b", Effect.sleep("10 seconds"), { pollEvery: Duration.infinity }, readsInto(minutes))
      yield* pass(170)
      assert.deepStrictEqual([[...minutes], begun().length, lines], [[40, 60, 120, 180], 3, []])
    }))

  it.effect("one poll a day keeps the record of a yearly job", () =>
    Effect.gen(function*() {
      const minutes = new Set<number>()
      const schedule = Schedule.cron("0 1 1 1 *", "UTC")
      const { on } = yield* (yield* instances).begin("a", Effect.void, { ...sleeps, schedule }, readsInto(minutes))
      yield* pass(120)
      minutes.clear()
      yield* TestClock.adjust("31 days")
      assert.strictEqual(minutes.size, 31)
      assert.strictEqual(Option.getOrThrow((yield* on(Job.status("k"))).lastTick).state, "succeeded")
    }))

  it.effect("a crashed run that nobody restarts is reported before the next tick", () =>
    Effect.gen(function*() {
      const { begin, linesWith } = yield* instances
      const options = { ...sleeps, ifCrashed: "skip", atLeastFor: "10 minutes" } as const
      const runner = yield* begin("a", Effect.never, options)
      yield* begin("b", Effect.never, options)
      yield* pass(61)
      yield* runner.awake.close
      yield* pass(20)
      const reports = linesWith("no end is recorded")
      yield* runner.awake.open
      assert.lengthOf(reports, 1)
    }))

  it.effect("only a rerun from the same process is seen, also if it must wait for a pause", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const { on } = yield* all.begin("a", Effect.void, sleeps)
      const { ask } = yield* operatorOf(all)
      yield* pass(65)
      yield* ask(Job.rerun("k"))
      yield* pass(60)
      yield* ask(Job.pause("k", "20 minutes"))
      yield* on(Job.rerun("k"))
      yield* pass(15)
      assert.deepStrictEqual(all.begun(), ["a begins 60", "a begins 120"])
      yield* pass(20)
      assert.lengthOf(all.begun(), 3)
    }))
})
