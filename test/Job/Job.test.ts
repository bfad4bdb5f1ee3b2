/** Jobs: one run for each tick over all instances, with a time limit, logs and metrics. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Exit, Fiber, Layer, Logger, Option, References, Schedule, Scope } from "effect"
import { Job, Lock, LockBackend, Permits } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { unreachable } from "../support/stubBackend.ts"

type Store = ReturnType<typeof Memory.makeStoreUnsafe>

/** An instance: a separate backend on the shared store. */
const instance = (
  store: Store,
  replace: (real: LockBackend["Service"]) => Partial<LockBackend["Service"]> = () => ({})
) =>
  Effect.gen(function*() {
    const real = yield* Memory.make({ store })
    const scope = yield* Scope.make()
    const service = yield* Scope.provide(LockBackend.make({ ...real, ...replace(real) }), scope)
    yield* Effect.addFinalizer(() => Scope.close(scope, Exit.void))
    return { on: Effect.provideService(LockBackend, service), close: Scope.close(scope, Exit.void) }
  })

/** A logger that collects its lines as `Level: message`. */
const logs = () => {
  const lines: Array<string> = []
  const logger = Logger.make(({ logLevel, message }) => void lines.push(`${logLevel}: ${String(message)}`))
  return { lines, layer: Logger.layer([logger]) }
}

const atMostFor = "50 seconds"

describe("Job.guard", () => {
  it.effect("a job runs once for each tick on 50 instances whose clocks differ", () =>
    Effect.gen(function*() {
      const store = Memory.makeStoreUnsafe()
      let runs = 0
      const job = Effect.andThen(Effect.sync(() => void runs++), Effect.sleep("20 millis"))
      for (let i = 0; i < 50; i++) {
        const { on } = yield* instance(store)
        const ticks = Effect.gen(function*() {
          for (let tick = 1; tick <= 5; tick++) {
            yield* Effect.sleep(tick * 60_000 + i * 800 - (yield* Clock.currentTimeMillis))
            yield* Job.guard(job, "report", { atMostFor, atLeastFor: "45 seconds" })
          }
        })
        yield* Effect.forkChild(on(ticks), immediately)
      }
      for (let i = 0; i < 70; i++) yield* TestClock.adjust("5 seconds")
      assert.strictEqual(runs, 5)
    }))

  it.effect("the outcome of a run and ifCrashed decide whether another instance may run the tick", () =>
    Effect.gen(function*() {
      const options = { atMostFor, atLeastFor: "45 seconds" } as const
      const ways = {
        success: Effect.void,
        failure: Effect.fail("no"),
        defect: Effect.die("no"),
        overrun: Effect.never
      }
      for (const ifCrashed of ["again", "skip"] as const) {
        for (const [name, effect] of Object.entries(ways)) {
          const store = Memory.makeStoreUnsafe()
          const [a, b] = [yield* instance(store), yield* instance(store)]
          const first = yield* Effect.forkChild(
            Effect.exit(a.on(Job.guard(effect, "k", { ...options, ifCrashed }))),
            immediately
          )
          if (name === "overrun") yield* TestClock.adjust(atMostFor)
          yield* Fiber.join(first)
          const second = yield* b.on(Job.guard(Effect.void, "k", options))
          const isInCooldown = name === "success" || (ifCrashed === "skip" && name !== "overrun")
          assert.strictEqual(Option.isNone(second), isInCooldown, `${name}, ${ifCrashed}`)
          yield* TestClock.adjust("45 seconds")
          if (isInCooldown) assert.isTrue(Option.isSome(yield* b.on(Job.guard(Effect.void, "k", options))), name)
        }
      }
    }))

  it.effect("ifCrashed also applies after an interruption, and after the backend closes", () =>
    Effect.gen(function*() {
      for (const ifCrashed of ["again", "skip"] as const) {
        for (const end of ["interrupted", "closed"] as const) {
          const store = Memory.makeStoreUnsafe()
          const [a, b] = [yield* instance(store), yield* instance(store)]
          const options = { atMostFor, atLeastFor: "45 seconds", ifCrashed } as const
          const running = yield* Effect.forkChild(Effect.exit(a.on(Job.guard(Effect.never, "k", options))), immediately)
          yield* TestClock.adjust("1 second")
          yield* end === "closed" ? a.close : Fiber.interrupt(running)
          const second = yield* b.on(Job.guard(Effect.void, "k", options))
          assert.strictEqual(Option.isNone(second), ifCrashed === "skip", `${end}, ${ifCrashed}`)
        }
      }
    }))

  it.effect("a run notices a broken lock within one ttl, with either value of ifCrashed", () =>
    Effect.gen(function*() {
      for (const ifCrashed of ["again", "skip"] as const) {
        const { on } = yield* instance(Memory.makeStoreUnsafe())
        const options = { atMostFor: "2 hours", atLeastFor: "1 hour", ifCrashed } as const
        const running = yield* Effect.forkChild(Effect.flip(on(Job.guard(Effect.never, "k", options))), immediately)
        const [holder] = yield* on(Lock.inspect("k"))
        yield* on(Lock.break("k", holder!.ownerId, { now: true }))
        yield* TestClock.adjust("30 seconds")
        const exit = running.pollUnsafe()
        assert.deepInclude(exit?._tag === "Success" ? exit.value : {}, { _tag: "LockLost", reason: "Gone" }, ifCrashed)
      }
    }))

  it.effect("a job retries through an outage, but not for so long that it could repeat another's run", () =>
    Effect.gen(function*() {
      for (const [atLeastFor, isRun] of [["45 seconds", true], ["10 seconds", false]] as const) {
        let isDown = true
        const { on } = yield* instance(Memory.makeStoreUnsafe(), (real) => ({
          tryAcquire: (request) => isDown ? Effect.fail(unreachable("acquire")) : real.tryAcquire(request)
        }))
        const job = on(Job.guard(Effect.void, "k", { atMostFor, atLeastFor }))
        const running = yield* Effect.forkChild(Effect.exit(job), immediately)
        yield* TestClock.adjust("8 seconds")
        isDown = false
        yield* TestClock.adjust("8 seconds")
        assert.strictEqual(Exit.isSuccess(yield* Fiber.join(running)), isRun, atLeastFor)
        isDown = true
        const leaving = yield* Effect.forkChild(job, immediately)
        yield* TestClock.adjust("1 second")
        yield* Fiber.interrupt(leaving)
      }
    }))

  it.effect("a run that takes too long is interrupted, and fails with `JobOverran`", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const running = yield* Effect.forkChild(Effect.flip(on(Job.guard(Effect.never, "k", { atMostFor }))), immediately)
      yield* TestClock.adjust(atMostFor)
      const error = yield* Fiber.join(running)
      assert.instanceOf(error, Job.JobOverran)
      assert.include(error.message, "50s")
      assert.deepStrictEqual(yield* on(Lock.inspect("k")), [])
    }))

  it.effect("an uninterruptible overrun keeps its lock, logs each minute, and fails `health`", () =>
    Effect.gen(function*() {
      const store = Memory.makeStoreUnsafe()
      const [a, b] = [yield* instance(store), yield* instance(store)]
      const { layer, lines } = logs()
      const stubborn = Effect.uninterruptible(Effect.sleep("10 minutes"))
      const running = yield* Job.guard(stubborn, "k", { atMostFor: "1 minute" }).pipe(
        a.on,
        Effect.provide(layer),
        Effect.exit,
        Effect.forkChild(immediately)
      )
      yield* TestClock.adjust("30 seconds")
      yield* a.on(Job.health)
      for (let minute = 1; minute < 10; minute++) {
        yield* TestClock.adjust("1 minute")
        const unhealthy = yield* Effect.flip(a.on(Job.health))
        assert.strictEqual(unhealthy.key, "k")
        assert.strictEqual(Math.round(Duration.toSeconds(unhealthy.for)), 60 * minute - 30)
        assert.isTrue(Option.isNone(yield* b.on(Job.guard(Effect.void, "k", { atMostFor }))))
      }
      yield* TestClock.adjust("1 minute")
      assert.strictEqual((yield* Fiber.join(running))._tag, "Failure")
      assert.lengthOf(lines.filter((line) => line.startsWith("Error: ") && line.includes("can't be interrupted")), 9)
      yield* a.on(Job.health)
      assert.isTrue(Option.isSome(yield* b.on(Job.guard(Effect.void, "k", { atMostFor }))))
    }))

  it.effect("a job warns once about a holder that makes it skip five ticks in a row", () =>
    Effect.gen(function*() {
      const store = Memory.makeStoreUnsafe()
      const [a, b] = [yield* instance(store), yield* instance(store)]
      const hung = Lock.guard(Effect.never, "k", { metadata: { host: "web-3" } })
      yield* Effect.forkChild(a.on(hung), immediately)
      const { layer, lines } = logs()
      const tick = Effect.provide(b.on(Job.guard(Effect.void, "k", { atMostFor: "1 hour" })), layer)
      for (let i = 0; i < 7; i++) {
        assert.isTrue(Option.isNone(yield* tick))
        yield* TestClock.adjust("1 minute")
      }
      const warnings = lines.filter((line) => line.startsWith("Warn"))
      assert.lengthOf(warnings, 1, lines.join("\n"))
      assert.match(
        warnings[0]!,
        /5 times in a row.*since 1970.*host=web-3.*effect-lock inspect$/
      )
    }))

  it.effect("Job.guard inside its own run is skipped, and logs why", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const { layer, lines } = logs()
      const options = { atMostFor } as const
      const inner = yield* Job.guard(Job.guard(Effect.void, "k", options), "k", options).pipe(
        on,
        Effect.provide(layer),
        Effect.provideService(References.MinimumLogLevel, "Debug")
      )
      assert.deepStrictEqual(inner, Option.some(Option.none()))
      assert.isTrue(lines.some((line) => line.includes("inside its own run")), lines.join("\n"))
    }))

  it.effect("invalid options are refused, and logged once", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const wrong = [
        [{ atMostFor: 0 }, "atMostFor"],
        [{ atMostFor, atLeastFor: "2 days" }, "atLeastFor"],
        [{ atMostFor, ifCrashed: "maybe" }, "ifCrashed"],
        [{ atMostFor, atleastFor: "1 minute" }, "\"atleastFor\""],
        [{ atMostFor }, "key", ""]
      ] as unknown as ReadonlyArray<readonly [Job.JobOptions, string, string?]>
      for (const [options, field, key = "k"] of wrong) {
        const { layer, lines } = logs()
        const ways = {
          guard: Effect.asVoid(Job.guard(Effect.void, key, options)),
          schedule: Effect.asVoid(Job.schedule(Effect.void, key, Schedule.forever, options)),
          layer: Effect.asVoid(Layer.build(Job.layer(Effect.void, key, Schedule.forever, options)))
        }
        for (const [name, job] of Object.entries(ways)) {
          const error = yield* Effect.flip(Effect.provide(on(job), layer))
          assert.strictEqual(error._tag === "InvalidLockRequest" && error.field, field, name)
        }
        // It is also logged, because the job may run in a fiber that is never joined.
        assert.lengthOf(lines, 1)
        assert.include(lines[0], `Error: job ${JSON.stringify(key)} has no more ticks: ${field} is `)
      }
    }))
})

describe("Job.schedule", () => {
  it.effect("a scheduled job continues after an outage, a failure, an overrun and a defect", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe(), (real) => ({
        tryAcquire: (request) =>
          Effect.flatMap(
            Clock.currentTimeMillis,
            (now) => now >= 120_000 && now < 165_000 ? Effect.fail(unreachable("acquire")) : real.tryAcquire(request)
          )
      }))
      let runs = 0
      const ways = [Effect.void, Effect.fail("no"), Effect.never, Effect.die("no"), Effect.void]
      const { layer, lines } = logs()
      const running = yield* Effect.suspend((): Effect.Effect<void, string> => ways[runs++] ?? Effect.void).pipe(
        Job.schedule("k", Schedule.spaced("1 minute"), { atMostFor: "30 seconds", atLeastFor: 0 }),
        on,
        Effect.provide(layer),
        Effect.provideService(References.MinimumLogLevel, "Debug"),
        Effect.forkChild(immediately)
      )
      for (let i = 0; i < 32; i++) yield* TestClock.adjust("15 seconds")
      assert.isAtLeast(runs, 5)
      const errors = lines.filter((line) => line.startsWith("Error: "))
      assert.lengthOf(errors, 4, lines.join("\n"))
      assert.isTrue(lines.some((line) => /^Debug: job "k" ran for \d/.test(line)), lines.join("\n"))
      yield* Fiber.interrupt(running)
      assert.lengthOf(lines.filter((line) => line.startsWith("Error: ")), 4)
    }))

  it.effect.each([
    { when: "during a run", second: 65, wanted: ["Info: job \"k\" was shut down during a run"] },
    { when: "between runs", second: 75, wanted: [] }
  ])("with a relative schedule, a shutdown $when logs $wanted", ({ second, wanted }) =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const { layer, lines } = logs()
      const running = yield* Effect.sleep("10 seconds").pipe(
        Job.schedule("k", Schedule.spaced("1 minute"), { atMostFor: "30 seconds", atLeastFor: 0 }),
        on,
        Effect.provide(layer),
        Effect.provideService(References.MinimumLogLevel, "Info"),
        Effect.forkChild(immediately)
      )
      yield* TestClock.adjust(second * 1000)
      yield* Fiber.interrupt(running)
      assert.deepStrictEqual(lines, wanted)
    }))
})

describe("Job.layer", () => {
  it.effect("the job runs while the layer lives, and each run has its own scope", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const log: Array<string> = []
      const note = (what: string) => Effect.sync(() => void log.push(what))
      const work = Effect.acquireRelease(note("begins"), () => note("ends")).pipe(
        Effect.andThen(Effect.sleep("10 seconds")),
        Effect.andThen(Effect.suspend(() => log.length < 4 ? Effect.fail("no") : Effect.void))
      )
      const scope = yield* Scope.make()
      const { layer, lines } = logs()
      const job = work.pipe(Job.layer("k", Schedule.cron("* * * * *", "UTC"), { atMostFor }))
      yield* on(Scope.provide(Layer.build(job), scope)).pipe(Effect.provide(layer))
      for (let i = 0; i < 25; i++) yield* TestClock.adjust("5 seconds")
      assert.deepStrictEqual(log, ["begins", "ends", "begins"])
      assert.deepStrictEqual(lines, [
        "Error: job \"k\" failed at its tick of 1970-01-01T00:01:00.000Z; the next tick runs as planned"
      ])
      yield* Scope.close(scope, Exit.void)
      assert.deepStrictEqual(log, ["begins", "ends", "begins", "ends"])
      assert.deepStrictEqual(yield* on(Lock.inspect("k")), [])
      yield* TestClock.adjust("5 minutes")
      assert.lengthOf(log, 4)
    }))

  it.effect("the layer fails to build with an impossible date or an invalid cron expression", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const errorOf = (expression: string) => {
        const job = Job.layer(Effect.void, "k", Schedule.cron(expression, "UTC"), { atMostFor })
        return Effect.flip(on(Effect.scoped(Layer.build(job))))
      }
      const never = yield* errorOf("0 0 30 2 *")
      assert.strictEqual(never._tag === "InvalidLockRequest" && never.field, "schedule")
      assert.match(never.message, /without a next tick \(Unable to find cron date\); allowed: a schedule with a future/)
      assert.strictEqual((yield* errorOf("at two"))._tag, "CronParseError")
    }))

  it.effect("an error about bad input names the job, and says what is allowed", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const wrong: ReadonlyArray<readonly [Schedule.Schedule<unknown, unknown, Error>, number, RegExp]> = [
        [Job.every(0), 0, /InvalidLockRequest: interval is .*; allowed: /],
        [Job.every(1.5), 0, /InvalidLockRequest: interval is .*; allowed: a whole number/],
        [Job.every("1 hour", { offset: -1 }), 0, /InvalidLockRequest: offset is .*; allowed: /],
        [Job.every("1 hour"), -1, /InvalidLockRequest: gracePeriod is .*; allowed: /],
        [Schedule.cron("at two", "UTC"), 0, /CronParseError: .*; allowed: five fields/]
      ]
      for (const [schedule, gracePeriod, expected] of wrong) {
        const job = Job.layer(Effect.void, "report", schedule, { atMostFor, gracePeriod })
        const error = String(yield* Effect.flip(on(Effect.scoped(Layer.build(job)))))
        assert.match(error, expected)
        assert.include(error, "(job \"report\")")
      }
    }))
})

describe("Job.assertGuarded", () => {
  it.effect("assertGuarded returns the lease under a guard, and otherwise fails with NotGuarded", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const lease = yield* on(Job.guard(Job.assertGuarded("k"), "k", { atMostFor }))
      assert.strictEqual(Option.getOrThrow(lease).key, "k")
      const error = yield* Effect.flip(on(Job.assertGuarded("k")))
      assert.instanceOf(error, Job.NotGuarded)
    }))

  it.effect("assertGuarded fails under a shared part, and passes under all permits", () =>
    Effect.gen(function*() {
      const { on } = yield* instance(Memory.makeStoreUnsafe())
      const check = Job.assertGuarded("k")
      const permits = Permits.make("k", 5)
      for (const shared of [Lock.guardRead(check, "k"), permits.withPermit(check), permits.withPermits(4)(check)]) {
        assert.instanceOf(yield* Effect.flip(on(shared)), Job.NotGuarded)
      }
      for (const alone of [permits.withPermits(5)(check), Permits.make("k", 1).withPermit(check)]) {
        assert.strictEqual((yield* on(alone)).key, "k")
      }
    }))
})
