/** What the scenarios can't compare with Effect 4: `Job.Ticks`, fiber references and `ManagedRuntime`. */
import {
  Cron,
  DateTime,
  Effect,
  Fiber,
  FiberRef,
  Layer,
  Logger,
  LogLevel,
  ManagedRuntime,
  Schedule,
  TestClock,
  TestContext
} from "effect3"
import { expect, it } from "vitest"
import { Job, Leader, type LockBackend } from "../../effect3/src/index.ts"
import { CurrentLeaseContext } from "../../effect3/src/internal/core.ts"
import { fromCore } from "../../effect3/src/internal/fibers.ts"
import * as MemoryLock from "../../effect3/src/layers/Memory.ts"

const options = { atMostFor: "1 minute" } as const

const testLayer = () =>
  Layer.provideMerge(MemoryLock.layer(), Layer.merge(TestContext.TestContext, Logger.minimumLogLevel(LogLevel.None)))

const run = <A, E>(effect: Effect.Effect<A, E, LockBackend>) => Effect.runPromise(Effect.provide(effect, testLayer()))

const refusalOf = (ticks: Job.Ticks) => run(Effect.flip(Layer.launch(Job.layer(Effect.void, "j", ticks, options))))

it("a job refuses a Schedule or a Cron of Effect 3, with advice", async () => {
  const errors = [
    // @ts-expect-error a Schedule is no `Ticks`
    await refusalOf(Schedule.cron("* * * * *")),
    // @ts-expect-error a Cron is no `Ticks`
    await refusalOf(Cron.unsafeParse("* * * * *")),
    // @ts-expect-error a Schedule is no `Ticks`
    await run(Effect.flip(Job.schedule(Effect.void, "j", Schedule.spaced(1000), options))),
    await refusalOf(undefined as never)
  ]
  for (const { message } of errors) expect(message).toMatch(/schedule .*Job\.cron\(.*Job\.every\(/)
})

it.for(
  [
    ["cron", ["* *", "UTC"]],
    ["cron", [Cron.unsafeParse("* * * * *"), "UTC"]],
    ["cron", ["0 0 30 2 *", "UTC"]],
    ["cron", ["0 9 1-7 * 1", "UTC"]],
    ["cron", ["0 0 9 ? * 2-6", "UTC"]],
    ["cron", ["0 2 * * ? *", "UTC"]],
    ["timeZone", ["0 9 * * *", "BST"]],
    ["timeZone", ["* * * * *"]],
    ["timeZone", ["* * * * *", "Europe/Atlantis"]],
    ["options", ["* * * * *", "UTC", null]],
    ["onDstOverlap", ["* * * * *", "UTC", { onDstOverlap: "twice" }]],
    [`"onOverlap"`, ["* * * * *", "UTC", { onOverlap: "both" }]]
  ] as const
)("Job.cron refuses an invalid %s (%#)", async ([field, args]) => {
  expect(await refusalOf(Reflect.apply(Job.cron, undefined, args))).toMatchObject({ _tag: "InvalidLockRequest", field })
})

it.for(["*/90 * * * *", "@every 5m", "CRON_TZ=UTC 0 9 * * *"])("the advice for %s fits Effect 3", async (cron) => {
  const { message } = await refusalOf(Job.cron(cron, "UTC"))
  expect(message).toMatch(/Job\.(every|cron)/)
  expect(message).not.toContain("the option")
})

it("Job.cron takes a TimeZone", async () => {
  const ticks: Array<string> = []
  const work = Effect.map(Job.tick, ({ due }) => ticks.push(DateTime.formatIso(due)))
  const cron = Job.cron("1 9 * * *", DateTime.zoneUnsafeMakeNamed("Asia/Tokyo"))
  await run(Effect.provide(TestClock.adjust("2 minutes"), Job.layer(work, "j", cron, options)))
  expect(ticks).toEqual(["1970-01-01T00:01:00.000Z"])
})

it.for([["0 * * * *", ["00:00", "01:00"]], ["0 2 * * *", ["00:00"]]] as const)(
  "when the clocks go back, Job.cron runs %s at %j UTC",
  async ([cron, expected]) => {
    const ticks: Array<string> = []
    const work = Effect.map(Job.tick, ({ due }) => ticks.push(DateTime.formatIso(due).slice(11, 16)))
    const job = Job.layer(work, "j", Job.cron(cron, "Europe/Berlin"), options)
    const night = Effect.provide(TestClock.adjust("70 minutes"), job)
    await run(Effect.andThen(TestClock.setTime(Date.parse("2030-10-26T23:55Z")), night))
    expect(ticks).toEqual(expected)
  }
)

it("the error for catchUp advises Job.cron", async () => {
  const { message } = await run(Effect.flip(Job.guard(Effect.void, "j", { ...options, catchUp: "1 hour" })))
  expect(message).toContain("Job.cron or Job.every")
})

it.for(["run", "term"])("each %s starts with the caller's fiber references", async (unit) => {
  const counter = FiberRef.unsafeMake(0)
  const seen: Array<number> = []
  const work = Effect.map(FiberRef.getAndUpdate(counter, (count) => count + 1), (count) => seen.push(count))
  const repeat = unit === "run"
    ? Job.schedule(work, "j", Job.every("5 seconds"), options)
    : Layer.launch(Leader.layer("l", () => work, { away: "5 seconds" }))
  await run(Effect.andThen(Effect.fork(Effect.locally(repeat, counter, 7)), TestClock.adjust("11 seconds")))
  expect(seen.slice(0, 2)).toEqual([7, 7])
})

it("no fiber of Effect 3 can have the caller id of a job's run", async () => {
  const callerId = Effect.map(fromCore(CurrentLeaseContext), (context) => context!.callerId)
  const ofRuns: Array<number> = []
  const job = Job.layer(Effect.map(callerId, (id) => ofRuns.push(id)), "j", Job.every("1 minute"), options)
  await run(Effect.provide(TestClock.adjust("1 minute"), job))
  expect(ofRuns[0]).toBeGreaterThanOrEqual(0)
  expect(await run(callerId)).toBeLessThan(0)
})

it("ManagedRuntime.dispose stops Job.layer, but not a forked Job.schedule", async () => {
  let isStopped = false
  const work = Effect.ensuring(Effect.never, Effect.sync(() => isStopped = true))
  const runtime = ManagedRuntime.make(Layer.provideMerge(Job.layer(work, "a", Job.every(5000), options), testLayer()))
  const forked = runtime.runFork(Job.schedule(Effect.void, "b", Job.every("1 hour"), options))
  await runtime.runPromise(TestClock.adjust(6000))
  await runtime.dispose()
  expect([isStopped, forked.unsafePoll()]).toEqual([true, null])
  await Effect.runPromise(Fiber.interrupt(forked))
})
