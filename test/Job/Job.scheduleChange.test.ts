/** The claims of "Change a schedule" in docs/job.md. Runs are named with their time in minutes. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, DateTime, Effect, Fiber, Metric, Option, Schedule } from "effect"
import { Job } from "effect-lock"
import { TestClock } from "effect/testing"
import { instances, type Options } from "./instances.ts"

const at = (minutes: number) =>
  Effect.flatMap(Clock.currentTimeMillis, (now) => TestClock.adjust(minutes * 60_000 - now))

const daily = (hours: string) => ({ schedule: Schedule.cron(`0 ${hours} * * *`, "UTC") })

/** Replaces an instance with the options `old` by one with the options `next`, at this minute of the first day. */
const deploy = Effect.fnUntraced(function*(
  old: Options,
  next: Options,
  minute: number,
  work: Effect.Effect<void> = Effect.void
) {
  const all = yield* instances
  const { fiber } = yield* all.begin("old", work, old)
  yield* at(minute)
  const instance = yield* all.begin("new", work, next)
  yield* Fiber.interrupt(fiber)
  return { ...all, instance }
})

describe("a change of a job's schedule", () => {
  it.effect("keeps the last success", () =>
    Effect.gen(function*() {
      const { instance } = yield* deploy(daily("2"), daily("3"), 130)
      yield* at(140)
      const { lastSuccess } = yield* instance.on(Job.status("k"))
      assert.deepStrictEqual(Option.map(lastSuccess, DateTime.formatIso), Option.some("1970-01-01T02:00:00.000Z"))
    }))

  it.effect("runs the ticks of both schedules while they overlap, and a common tick once", () =>
    Effect.gen(function*() {
      const { begin, begun } = yield* instances
      yield* begin("old", Effect.void, daily("1,3"))
      yield* begin("new", Effect.void, daily("2,3"))
      yield* at(200)
      assert.match(begun().join(), /^old begins 60,new begins 120,(old|new) begins 180$/)
    }))

  it.effect("from 02:00 to 03:00, deployed at 02:30, runs the job twice that day", () =>
    Effect.gen(function*() {
      const { begun } = yield* deploy(daily("2"), daily("3"), 150)
      yield* at(190)
      assert.deepStrictEqual(begun(), ["old begins 120", "new begins 180"])
    }))

  it.effect("from 03:00 to 02:00, deployed at 02:30, skips that day", () =>
    Effect.gen(function*() {
      const { begun } = yield* deploy(daily("3"), daily("2"), 1590)
      yield* at(3010)
      assert.deepStrictEqual(begun(), ["old begins 180", "new begins 3000"])
    }))

  it.effect("counts the new schedule's earlier ticks as missed, with a warning that names the schedule", () =>
    Effect.gen(function*() {
      const { begun, lines } = yield* deploy(daily("2"), daily("3,4"), 270)
      yield* at(280)
      assert.deepStrictEqual(begun(), ["old begins 120"])
      assert.deepStrictEqual(lines, [
        "Warn: job \"k\" may have missed its tick of 1970-01-01T03:00:00.000Z and 1 more, up to "
        + "1970-01-01T04:00:00.000Z: no instance is known to have begun it. It was due before this instance started, so "
        + "check whether the job had this schedule then"
      ])
      const missed = (yield* Metric.snapshot).filter(({ id }) => id === "effect_lock.job.missed")
      assert.deepStrictEqual(missed.map(({ state }) => Reflect.get(state, "count")), [2])
    }).pipe(Effect.provideService(Metric.MetricRegistry, new Map())))

  it.effect("with catchUp, runs the latest of those ticks at startup", () =>
    Effect.gen(function*() {
      const { begun } = yield* deploy(daily("2"), { ...daily("3,4"), catchUp: "6 hours" }, 270)
      yield* at(280)
      assert.deepStrictEqual(begun(), ["old begins 120", "new begins 270"])
    }))

  it.effect("with catchUp only after the new schedule's first run, runs no such tick", () =>
    Effect.gen(function*() {
      const { begin, begun } = yield* deploy(daily("2"), daily("3,5"), 210)
      yield* at(310)
      yield* begin("later", Effect.void, { ...daily("3,5"), catchUp: "6 hours" })
      yield* at(320)
      assert.deepStrictEqual(begun(), ["old begins 120", "new begins 300"])
    }))

  it.effect("does not restart a run of the old schedule, and warns of it", () =>
    Effect.gen(function*() {
      const { begun, linesWith } = yield* deploy(daily("2"), daily("3"), 121, Effect.sleep("5 minutes"))
      yield* at(140)
      assert.deepStrictEqual(begun(), ["old begins 120"])
      assert.lengthOf(linesWith("this instance's schedule has no such tick"), 1)
    }))
})
