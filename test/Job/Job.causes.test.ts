/** A job's warning names a cause, or gives advice, only if the instance knows that it applies. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Result } from "effect"
import { Job, Lock } from "effect-lock"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { logged } from "../support/logged.ts"
import { backend, type Service, steal, unreachable } from "../support/stubBackend.ts"
import { type Instances, instances } from "./instances.ts"

/** Advances the test clock to this many seconds after its start. */
const at = (seconds: number) => Effect.flatMap(Clock.currentTimeMillis, (now) => TestClock.adjust(seconds * 1000 - now))

/** The warnings about missed ticks, with short times. */
const missesOf = ({ lines }: Instances): ReadonlyArray<string> =>
  lines.filter((line) => /miss(es|ed) its tick/.test(line))
    .map((line) => line.replace("Warn: job \"k\" ", "").replaceAll(/1970-01-01T00:|\.000Z/g, ""))

/** A network between an instance and the server, which a test can cut. */
const makeNetwork = () => {
  const network = {
    isCut: false,
    connect: (real: Service): Partial<Service> => ({
      tryAcquire: (request) => network.isCut ? Effect.fail(unreachable("acquire")) : real.tryAcquire(request),
      renew: (request) => network.isCut ? Effect.fail(unreachable("renew")) : real.renew(request),
      release: (request) => network.isCut ? Effect.fail(unreachable("release")) : real.release(request),
      inspect: (request) => network.isCut ? Effect.fail(unreachable("inspect")) : real.inspect!(request),
      break: (request) => network.isCut ? Effect.fail(unreachable("break")) : real.break!(request)
    })
  }
  return network
}

const everyMinute = { schedule: Job.every("1 minute") }

describe("a standby that has seen another instance hold the lock", () => {
  const often = { schedule: Job.every("20 seconds") }

  /** An instance acquires the lock at 20 s, and hangs before it gets the reply. Its lease lasts until 50 s. */
  const besideUnusedLock = Effect.gen(function*() {
    const all = yield* instances
    const [first, second] = [makeNetwork(), makeNetwork()]
    const hang = Effect.andThen(Effect.sync(() => first.isCut = true), Effect.never)
    const holder = yield* all.begin("a", Effect.void, often, (real) => {
      const connected = first.connect(real)
      return {
        ...connected,
        tryAcquire: (request) => Effect.tap(connected.tryAcquire!(request), request.key === "k" ? hang : Effect.void)
      }
    })
    yield* at(20.5)
    yield* Effect.forkChild(Fiber.interrupt(holder.fiber))
    yield* all.begin("b", Effect.void, often, second.connect)
    yield* at(25)
    return { all, standby: second }
  })

  it.effect("says that the run was cut short if its start is recorded", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const runner = yield* all.begin("a", Effect.never, often)
      yield* at(20.5)
      yield* all.begin("b", Effect.void, often)
      yield* at(22)
      yield* Fiber.interrupt(runner.fiber)
      yield* at(30)
      assert.match(all.linesWith("is taken over").join(), /was cut short \(tick of/)
    }))

  it.effect("leaves open whether a run began if no start is recorded", () =>
    Effect.gen(function*() {
      const { all } = yield* besideUnusedLock
      yield* at(55)
      assert.deepStrictEqual(all.begun(), ["b begins 1"])
      assert.match(all.linesWith("is taken over").join(), /was cut short or never began \(tick of/)
      assert.include(
        missesOf(all),
        "misses its tick of 00:40: an earlier tick was taken over only after this tick"
      )
    }))

  it.effect("leaves open whether a run began if it loses the server", () =>
    Effect.gen(function*() {
      const { all, standby } = yield* besideUnusedLock
      standby.isCut = true
      yield* at(55)
      standby.isCut = false
      assert.isEmpty(all.begun())
      assert.match(missesOf(all).join("\n"), /tick of 00:20: another instance had the lock for that tick/)
    }))
})

describe("the cause of a missed tick", () => {
  /** A runner crashes at 10.5 s, during a run of one second. Its lease lasts until 40 s. */
  const afterCrash = Effect.fnUntraced(function*(ifCrashed: "again" | "skip") {
    const all = yield* instances
    const options = { schedule: Job.every("10 seconds"), ifCrashed }
    const runner = yield* all.begin("a", Effect.sleep("1 second"), options)
    yield* at(10.5)
    yield* runner.awake.close
    yield* all.begin("b", Effect.sleep("1 second"), options)
    yield* at(45)
    const misses = missesOf(all)
    yield* runner.awake.open
    return misses
  })

  it.effect("is the restart, if a crashed run is taken over after that tick", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* afterCrash("again"), [
        "misses its tick of 00:20 and 2 more, up to 00:40: an earlier tick's run was cut short, and was restarted "
        + "only after this tick"
      ])
    }))

  it.effect("is left open by an instance that only sees the previous run's lock", () =>
    Effect.gen(function*() {
      const misses = yield* afterCrash("skip")
      assert.include(
        misses,
        "may have missed its tick of 00:20: the previous run still had the lock. That run was still going, or its "
          + "instance had crashed or was suspended"
      )
    }))

  it.effect("is the run only for the ticks after its restart", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const runner = yield* all.begin("a", Effect.never, everyMinute)
      yield* at(115)
      yield* runner.awake.close
      yield* all.begin("b", Effect.sleep("1 minute"), everyMinute)
      yield* at(215)
      const misses = missesOf(all)
      yield* runner.awake.open
      assert.deepStrictEqual(misses, [
        "misses its tick of 02:00: an earlier tick's run was cut short, and was restarted only after this tick",
        "misses its tick of 03:00: the previous run was still going"
      ])
    }))

  it.effect("is the stop, if an operator stops a crashed run after that tick", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const runner = yield* all.begin("a", Effect.never, everyMinute)
      yield* at(105)
      yield* runner.awake.close
      const other = yield* all.begin("b", Effect.void, everyMinute)
      yield* at(121)
      yield* Effect.forkChild(other.on(Job.stopRun("k")), immediately)
      yield* at(140)
      const misses = missesOf(all)
      yield* runner.awake.open
      assert.deepStrictEqual(misses, ["misses its tick of 02:00: it fell due before the previous run was stopped"])
    }))

  it.effect("is left open by a late instance, because another one can still run the tick", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const late = yield* all.begin("a", Effect.void, everyMinute)
      yield* at(59)
      yield* late.awake.close
      yield* at(80)
      yield* late.awake.open
      yield* at(81)
      yield* all.begin("b", Effect.void, { ...everyMinute, catchUp: "1 minute" })
      yield* at(90)
      assert.deepStrictEqual(all.begun(), ["b begins 1"])
      assert.deepStrictEqual(missesOf(all), [
        "may have missed its tick of 01:00: this instance reached it 20s late, and can't tell whether another one runs it"
      ])
    }))

  it.effect("is left open if another caller has the lock, which may be free when a slower clock reaches the tick", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const first = yield* all.begin("a", Effect.void, everyMinute)
      const second = yield* all.begin("b", Effect.void, everyMinute)
      second.clock.set(-5000)
      yield* Effect.forkChild(first.on(Lock.guard(Effect.sleep("62 seconds"), "k")), immediately)
      yield* at(70)
      assert.deepStrictEqual(all.begun(), ["b begins 1"])
      assert.match(
        missesOf(all).join("\n"),
        /^may have missed its tick of 01:00: the lock is held by another caller.*$/
      )
    }))

  it.effect("is the late start, if an instance without a cooldown wakes up after the next tick", () =>
    Effect.gen(function*() {
      const all = yield* instances
      const late = yield* all.begin("a", Effect.void, { ...everyMinute, atLeastFor: 0 })
      yield* at(59)
      yield* late.awake.close
      yield* at(130)
      yield* late.awake.open
      yield* at(135)
      assert.deepStrictEqual(missesOf(all), [
        "may have missed its tick of 02:00: this instance was late, and started an earlier tick's run only after this tick"
      ])
    }))
})

it.effect("a tick that runs twice after a partition is not blamed only on a broken lock", () =>
  Effect.gen(function*() {
    const { begin, begun, linesWith } = yield* instances
    const network = makeNetwork()
    const options = { schedule: Job.every("10 minutes") }
    yield* begin("a", Effect.sleep("5 seconds"), options, network.connect)
    yield* at(601)
    yield* begin("b", Effect.void, options)
    network.isCut = true
    yield* at(700)
    network.isCut = false
    yield* at(900)
    assert.lengthOf(begun(), 2)
    assert.match(linesWith("ran twice").join("\n"), /^[^\n]*because one run's lock expired, was broken or[^\n]*$/)
  }))

describe("a run that ignores its interruption", () => {
  it.effect.each(["kept", "stopped", "expired"] as const)(
    "says whether it has its lock, which is %s",
    (lock) =>
      Effect.gen(function*() {
        const { begin, lines, linesWith } = yield* instances
        const network = makeNetwork()
        const work = Effect.uninterruptible(Effect.sleep("4 minutes"))
        const runner = yield* begin("a", work, { ...everyMinute, atMostFor: "10 seconds" }, network.connect)
        yield* at(75)
        assert.lengthOf(linesWith("It keeps its lock"), 1)
        if (lock === "stopped") yield* Effect.forkChild(runner.on(Job.stopRun("k")), immediately)
        network.isCut = lock === "expired"
        yield* at(125)
        lines.length = 0
        yield* Effect.forkChild(Fiber.interrupt(runner.fiber), immediately)
        yield* at(140)
        const reports = [
          ...linesWith("was interrupted after 10s"),
          ...linesWith("still runs 10s after it was interrupted")
        ]
        const { message } = yield* Effect.flip(runner.on(Job.health))
        network.isCut = false
        yield* at(320)
        assert.lengthOf(reports, 2)
        for (const line of reports) assert.include(line, lock === "kept" ? "It keeps its lock" : "It has lost its lock")
        assert.include(message, "Unless the run has lost its lock")
      })
  )
})

describe("the advice to set gracePeriod", () => {
  const slowToStop = Effect.ensuring(Effect.sleep("30 seconds"), Effect.sleep("7 seconds"))
  const job = Job.schedule(slowToStop, "k", Job.every("1 minute"), { atMostFor: "1 minute" })

  /** Runs the job under the lock "region", and loses `lost` during a run. Then stops the job and starts it again. */
  const linesAfter = Effect.fnUntraced(function*(lost?: string) {
    const { provide, real } = yield* backend()
    const start = Effect.forkChild(provide(Lock.guard(job, "region")), immediately)
    const { lines, result } = yield* logged(Effect.gen(function*() {
      const first = yield* start
      yield* at(65)
      if (lost !== undefined) yield* (yield* steal(real, lost)).release
      yield* at(71)
      yield* Effect.forkChild(Fiber.interrupt(first), immediately)
      yield* at(79)
      yield* start
      yield* at(119)
    }))
    assert.isTrue(Result.isSuccess(result))
    return lines.filter((line) => line.includes("gracePeriod"))
  })

  it.effect("is given after a shutdown", () =>
    Effect.gen(function*() {
      const lines = yield* linesAfter()
      assert.lengthOf(lines, 2)
      for (const line of lines) assert.include(line, "set gracePeriod")
    }))

  it.effect.each([["region", 2], ["k", 0]] as const)(
    "is not given after the loss of a lock: %j",
    ([key, count]) =>
      Effect.gen(function*() {
        const lines = yield* linesAfter(key)
        assert.lengthOf(lines, count)
        for (const line of lines) assert.match(line, /No gracePeriod applied, because a lock .* was lost or released/)
      })
  )
})
