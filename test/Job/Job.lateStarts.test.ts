/** With default options, a delayed tick starts late, and a tick that must not run does not. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, DateTime, type Duration, Effect, Exit, Fiber, Option, Schedule } from "effect"
import { Job, Lock, type LockBackend, LockBackendError, Unauthorized } from "effect-lock"
import { TestClock } from "effect/testing"
import { recordId, recordKeyOf } from "../../src/internal/job/storage/format.ts"
import { OwnerIds } from "../../src/internal/lock/support/ownerId.ts"
import { instances, type Options } from "./instances.ts"
import { network, type Request } from "./network.ts"
import { finished, operatorOf } from "./operators.ts"

/** A time such as "02:00" or "26:00:30", in milliseconds since the first midnight. */
const millisOf = (time: string): number =>
  time.split(":").reduce((sum, part, nth) => sum + Number(part) * [3_600_000, 60_000, 1000][nth]!, 0)

const timeOf = (millis: number): string =>
  [millis / 3_600_000, millis / 60_000 % 60].map((part) => String(Math.floor(part)).padStart(2, "0")).join(":")

const until = (time: string) => TestClock.setTime(millisOf(time))

/** A job that is due at 02:00. `runs` has the tick, the kind and the start of each run. */
const nightly = Effect.fnUntraced(function*(common: Options = {}, lasts: Duration.Input = "1 minute") {
  const all = yield* instances
  const runs: Array<string> = []
  const work = Effect.gen(function*() {
    const { due, kind } = yield* Job.tick
    runs.push(`${timeOf(DateTime.toEpochMillis(due))} ${kind} ${timeOf(yield* Clock.currentTimeMillis)}`)
    yield* Effect.sleep(lasts)
  })
  let isDown: (request: Request) => boolean = () => false
  const start = Effect.fnUntraced(function*(time: string, options: Options = {}) {
    yield* until(time)
    let isKilled = false
    const instance = yield* all.begin(
      time,
      work,
      { schedule: Schedule.cron("0 2 * * *", "UTC"), atMostFor: "10 minutes", ...common, ...options },
      network((request) => isKilled || isDown(request) ? "not sent" : "answered")
    )
    const stop = (time: string) =>
      Effect.andThen(until(time), Effect.flatMap(Effect.forkChild(Fiber.interrupt(instance.fiber)), finished))
    /** The server hears nothing more of the instance. */
    const kill = (time: string) => Effect.andThen(until(time), Effect.suspend(() => (isKilled = true, stop(time))))
    return { ...instance, kill, stop }
  })
  /** With `onlyKey`, the requests for other keys get through in the outage's first second. */
  const outage = (from: string, to: string, onlyKey?: string) => {
    isDown = ({ key, second }) => {
      const begins = millisOf(from) + (onlyKey === undefined || key === onlyKey ? 0 : 1000)
      return second * 1000 >= begins && second * 1000 < millisOf(to)
    }
  }
  const { ask } = yield* operatorOf(all)
  const operate = <A, E>(time: string, request: Effect.Effect<A, E, LockBackend>) =>
    Effect.andThen(until(time), ask(request))
  return { all, operate, outage, runs, start }
})

const firstNight = "02:00 scheduled 02:00"

describe("after a deployment over the tick", () => {
  it.effect.each<[string, Options, ReadonlyArray<string>]>([
    ["26:00:03", {}, ["26:00 catchUp 26:00"]],
    ["26:30", {}, ["26:00 catchUp 26:30"]],
    ["26:31", {}, []],
    ["26:05", { atLeastFor: "10 minutes" }, ["26:00 catchUp 26:05"]],
    ["26:06", { atLeastFor: "10 minutes" }, []],
    ["26:30", { atLeastFor: "12 hours" }, ["26:00 catchUp 26:30"]],
    ["26:31", { atLeastFor: "12 hours" }, []],
    ["26:06", { catchUp: "5 minutes" }, []],
    ["26:00:03", { catchUp: 0 }, []],
    ["26:00:03", { ifCrashed: "skip" }, []]
  ])("an instance starts at %s with %j, and runs %j", ([time, options, expected]) =>
    Effect.gen(function*() {
      const { all, runs, start } = yield* nightly(options)
      yield* (yield* start("01:00")).stop("25:59")
      yield* start(time)
      yield* until("28:00")
      assert.deepStrictEqual(runs, [firstNight, ...expected])
      assert.lengthOf(all.linesWith("may have missed"), 1 - expected.length)
    }))

  it.effect("a job that has never run starts its first tick late, but none from before its deployment", () =>
    Effect.gen(function*() {
      const { runs, start } = yield* nightly()
      yield* (yield* start("02:05")).stop("02:10")
      yield* (yield* start("02:15")).stop("25:59")
      yield* start("26:10")
      yield* until("28:00")
      assert.deepStrictEqual(runs, ["26:00 catchUp 26:10"])
    }))

  it.effect("a tick of a new schedule does not start late, because the old one has run that day", () =>
    Effect.gen(function*() {
      const { runs, start } = yield* nightly()
      yield* (yield* start("01:00")).stop("03:05")
      yield* start("03:10", { schedule: Schedule.cron("0 3 * * *", "UTC") })
      yield* until("05:00")
      assert.deepStrictEqual(runs, [firstNight])
    }))

  it.effect("the tick does not wait for a manual run", () =>
    Effect.gen(function*() {
      const { all, runs, start } = yield* nightly()
      yield* (yield* start("01:00")).stop("01:59")
      yield* (yield* operatorOf(all)).start(Job.guard(Effect.sleep("10 minutes"), "k", { atMostFor: "1 hour" }))
      yield* start("02:05")
      yield* until("04:00")
      assert.deepStrictEqual([runs, all.linesWith("the lock is held by another caller").length], [[], 1])
    }))
})

describe("after an outage over the tick", () => {
  it.effect.each<[string, Options, ReadonlyArray<string>]>([
    ["02:00:05", {}, [firstNight]],
    ["02:00:15", {}, ["02:00 catchUp 02:00"]],
    ["02:29", {}, ["02:00 catchUp 02:29"]],
    ["02:31", {}, []],
    ["02:29", { atLeastFor: "12 hours" }, ["02:00 catchUp 02:29"]],
    ["02:31", { atLeastFor: "12 hours" }, []],
    ["02:01", { catchUp: 0 }, []],
    ["02:01", { ifCrashed: "skip" }, []]
  ])("until %s, two instances with %j run %j", ([end, options, expected]) =>
    Effect.gen(function*() {
      const { outage, runs, start } = yield* nightly(options)
      yield* Effect.all([start("01:00"), start("01:00")])
      outage("01:59:59", end)
      yield* until("26:10")
      assert.deepStrictEqual(runs, [...expected, "26:00 scheduled 26:00"])
    }))
})

describe("after a crash of the only instance", () => {
  it.effect.each<[string, Options, ReadonlyArray<string>]>([
    ["02:51", {}, ["02:00 restart 02:51"]],
    ["04:30", {}, ["02:00 restart 04:30"]],
    ["04:31", {}, []],
    ["02:51", { catchUp: 0 }, []],
    ["02:51", { ifCrashed: "skip" }, []],
    ["03:31", { schedule: Schedule.cron("0 2,3 * * *", "UTC") }, []]
  ])("one that starts at %s runs %j (%#)", ([time, options, expected]) =>
    Effect.gen(function*() {
      const { runs, start } = yield* nightly({ atMostFor: "2 hours", ...options }, "1 hour")
      yield* (yield* start("01:00")).kill("02:50")
      yield* start(time)
      yield* until("07:00")
      assert.deepStrictEqual(runs, [firstNight, ...expected])
    }))
})

it.effect.each<[string, ReadonlyArray<string>]>([["04:29", ["02:00 restart 04:29"]], ["04:31", []]])(
  "an outage until %s interrupts the only instance's run, which is followed by %j",
  ([end, expected]) =>
    Effect.gen(function*() {
      const { outage, runs, start } = yield* nightly({ atMostFor: "2 hours" }, "1 hour")
      yield* start("01:00")
      outage("02:50", end)
      yield* until("07:00")
      assert.deepStrictEqual(runs, [firstNight, ...expected])
    })
)

describe("a run that ends in an outage", () => {
  // Each outage ends in another phase of the instances' retries.
  const ends = ["02:00:45", "02:00:45.3", "02:01:10.6", "02:03", "02:10:00.9"]

  it.effect.each(ends)("until %s is not repeated by a standby", (end) =>
    Effect.gen(function*() {
      const { operate, outage, runs, start } = yield* nightly({}, "4 seconds")
      yield* Effect.all([start("01:59"), start("01:59"), start("01:59")])
      outage("02:00:02", end)
      const { lastTick } = yield* operate("03:30", Job.status("k"))
      assert.deepStrictEqual([runs, Option.getOrThrow(lastTick).state], [[firstNight], "succeeded"])
    }))

  it.effect.each(ends)("until %s is not repeated by an instance that starts then", (end) =>
    Effect.gen(function*() {
      const { outage, runs, start } = yield* nightly({}, "4 seconds")
      yield* start("01:59")
      outage("02:00:02", end)
      yield* start(end)
      yield* until("03:30")
      assert.deepStrictEqual(runs, [firstNight])
    }))

  it.effect.each(ends)("until %s is not repeated if even its start was not recorded", (end) =>
    Effect.gen(function*() {
      const { outage, runs, start } = yield* nightly({}, "4 seconds")
      yield* start("01:59")
      const behind = yield* start("01:59")
      behind.clock.set(-2000)
      outage("02:00", end, recordKeyOf("k"))
      yield* until("03:30")
      assert.deepStrictEqual(runs, [firstNight])
    }))

  it.effect("is restarted if its instance has died meanwhile", () =>
    Effect.gen(function*() {
      const { outage, runs, start } = yield* nightly({}, "4 seconds")
      const [runner] = yield* Effect.all([start("01:59"), start("01:59:30")])
      outage("02:00:02", "02:03")
      yield* runner.kill("02:01")
      yield* until("03:30")
      assert.deepStrictEqual(runs, [firstNight, "02:00 restart 02:03"])
    }))
})

describe("a server that returns with a snapshot from during the run", () => {
  const key = recordKeyOf("k")
  const loadSnapshot = Effect.gen(function*() {
    for (const each of ["k", key]) {
      for (const { ownerId } of yield* Lock.inspect(each)) yield* Lock.break(each, ownerId, { now: true })
    }
    const tick = millisOf("02:00")
    const started = recordId({ state: "Started", tick, upTo: tick, at: tick, starts: 1 }, "snapshot")
    yield* Effect.provideService(Lock.guard(Effect.void, key, { restFor: "1 day" }), OwnerIds, () => started)
  })

  it.effect("gets the success back from the runner, so that a later instance does not repeat the tick", () =>
    Effect.gen(function*() {
      const { operate, runs, start } = yield* nightly({ atMostFor: "1 hour" })
      yield* start("01:00")
      yield* operate("02:20", loadSnapshot)
      yield* start("03:00")
      yield* until("05:00")
      assert.deepStrictEqual(runs, [firstNight])
    }))

  it.effect("does not make a standby repeat the tick whose end it has seen", () =>
    Effect.gen(function*() {
      const { operate, runs, start } = yield* nightly({ atMostFor: "1 hour" })
      const [runner] = yield* Effect.all([start("01:00"), start("01:59:30")])
      yield* runner.stop("02:03")
      yield* operate("02:04", loadSnapshot)
      yield* until("05:00")
      assert.deepStrictEqual(runs, [firstNight])
    }))
})

describe("a tick in a pause", () => {
  const pause = Job.pause("k", "15 minutes")
  const thirdNight = "50:00 scheduled 50:00"

  it.effect.each<[string, ReadonlyArray<Effect.Effect<unknown, unknown, LockBackend>>]>([
    ["the pause has ended", [pause]],
    ["the job is resumed", [Job.pause("k", "2 hours"), Effect.sleep("15 minutes"), Job.resume("k")]],
    ["a rerun was requested and withdrawn in the pause", [pause, Job.rerun("k"), Job.stopRun("k")]],
    ["a rerun from before the pause was withdrawn", [Job.rerun("k"), pause, Job.stopRun("k")]]
  ])("does not run on an instance that starts after %s", ([, requests]) =>
    Effect.gen(function*() {
      const { operate, runs, start } = yield* nightly()
      yield* (yield* start("01:00")).stop("25:49")
      yield* operate("25:50", Effect.all(requests))
      yield* start("26:10")
      yield* until("50:10")
      assert.deepStrictEqual(runs, [firstNight, thirdNight])
    }))

  it.effect("does not run if it is the job's first tick", () =>
    Effect.gen(function*() {
      const { operate, runs, start } = yield* nightly()
      yield* (yield* start("01:00")).stop("01:49")
      yield* operate("01:50", pause)
      yield* start("02:10")
      yield* until("04:00")
      assert.deepStrictEqual(runs, [])
    }))

  it.effect.each(["an outage", "a suspension"])(
    "does not run if the pause ends during %s",
    (fault) =>
      Effect.gen(function*() {
        const { operate, outage, runs, start } = yield* nightly()
        const { awake } = yield* start("01:00")
        yield* operate("25:58", Job.pause("k", "5 minutes"))
        if (fault === "an outage") outage("25:58", "26:10")
        else yield* awake.close
        yield* Effect.andThen(until("26:10"), awake.open)
        yield* until("50:10")
        assert.deepStrictEqual(runs, [firstNight, thirdNight])
      })
  )

  it.effect("leaves the job's status as it was, and later ticks can start late again", () =>
    Effect.gen(function*() {
      const { operate, runs, start } = yield* nightly()
      const instance = yield* start("01:00")
      const before = yield* operate("12:00", Job.status("k"))
      yield* operate("12:01", pause)
      assert.deepStrictEqual(yield* operate("13:00", Job.status("k")), before)
      yield* instance.stop("49:59")
      yield* start("50:10")
      yield* until("51:00")
      assert.deepStrictEqual(runs, [firstNight, "26:00 scheduled 26:00", "50:00 catchUp 50:10"])
    }))

  it.effect("does not run if the operator repeats a pause that has warned of its record", () =>
    Effect.gen(function*() {
      const { all, operate, runs, start } = yield* nightly()
      yield* (yield* start("01:00")).stop("25:49")
      const reason = new Unauthorized({ detail: "denied", outcome: "none" })
      const denied = yield* operatorOf(all, () => ({
        break: () => Exit.fail(new LockBackendError({ backend: "memory", operation: "break", reason }))
      }))
      assert.strictEqual(yield* denied.ask(pause), "Paused")
      assert.match(denied.lines.join("\n"), /^Warn: job "k" is paused, but .* Repeat the request: .*denied/)
      assert.strictEqual(yield* operate("25:55", pause), "AlreadyPaused")
      yield* start("26:10")
      yield* until("28:00")
      assert.deepStrictEqual(runs, [firstNight])
    }))
})

it.effect("a stopped tick does not run on an instance that starts later", () =>
  Effect.gen(function*() {
    const { operate, runs, start } = yield* nightly()
    const instance = yield* start("01:00")
    yield* operate("02:00:05", Job.stopRun("k"))
    yield* instance.stop("02:05")
    yield* start("02:10")
    yield* until("04:00")
    assert.deepStrictEqual(runs, [firstNight])
  }))
