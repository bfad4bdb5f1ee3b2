import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Schedule } from "effect"
import { Job, Leader, Lock, LockBackend } from "effect-lock"
import { TestClock } from "effect/testing"
import { fakeApi, type Process, processOn, twoProcesses } from "../../support/backends/kubernetesLocks.ts"
import { reasonOf } from "../../support/backends/operations.ts"
import type { Fault } from "../../support/servers/kubernetesClient.ts"
import { until } from "../../support/until.ts"

const forbidden: Fault = { when: "before", status: 403 }

const isReadRetryable = (process: Process, key = "k") =>
  Effect.map(reasonOf(process.inspect({ key })), ({ isRetryable }) => isRetryable)

/** A process that was allowed to read, and has just got its first 403. */
const deniedProcess = Effect.gen(function*() {
  const { one } = yield* twoProcesses
  yield* one.inspect()
  one.fault = () => forbidden
  assert.isTrue(yield* isReadRetryable(one))
  return one
})

describe("a 403 of the API server", () => {
  it.effect("a verb that has worked is retryable for 15 seconds, and then fails for every key", () =>
    Effect.gen(function*() {
      const one = yield* deniedProcess
      yield* TestClock.adjust(14_999)
      assert.isTrue(yield* isReadRetryable(one))
      assert.isTrue(yield* isReadRetryable(one, "second"))
      yield* TestClock.adjust(1)
      assert.isFalse(yield* isReadRetryable(one))
      assert.isFalse(yield* isReadRetryable(one, "third"))
    }))

  it.effect.each([
    { event: "a success", fault: undefined },
    { event: "a lost connection", fault: { when: "before", drop: true } as const }
  ])("the next restart gets its own 15 seconds after $event", ({ fault }) =>
    Effect.gen(function*() {
      const one = yield* deniedProcess
      one.fault = () => fault
      yield* Effect.ignore(one.inspect())
      one.fault = () => forbidden
      yield* TestClock.adjust("1 hour")
      const read = yield* Effect.forkChild(isReadRetryable(one))
      yield* until("the read", Effect.map(TestClock.adjust(10), () => read.pollUnsafe() !== undefined))
      assert.isTrue(yield* Fiber.join(read))
    }))

  it.effect("requests for an allowed Lease do not keep a forbidden one retryable", () =>
    Effect.gen(function*() {
      const one = yield* deniedProcess
      one.fault = ({ path }) => path.includes("/allowed-") ? undefined : forbidden
      yield* TestClock.adjust("15 seconds")
      yield* one.inspect({ key: "allowed" })
      assert.isFalse(yield* isReadRetryable(one))
    }))

  it.effect("a verb that has never worked fails at once", () =>
    Effect.gen(function*() {
      const { one } = yield* twoProcesses
      one.fault = ({ method }) => method === "POST" ? forbidden : undefined
      assert.isFalse((yield* reasonOf(one.tryAcquire("owner"))).isRetryable)
    }))

  it.effect("an admission denial fails at once", () =>
    Effect.gen(function*() {
      const { one } = yield* twoProcesses
      yield* one.acquire("first", { key: "allowed" })
      const fields = { reason: "Forbidden", message: `admission webhook "names.example" denied the request` }
      one.fault = ({ method }) => method === "POST" ? { when: "before", status: 403, fields } : undefined
      assert.isFalse((yield* reasonOf(one.tryAcquire("second"))).isRetryable)
    }))

  const callers: Record<string, (work: Effect.Effect<void>) => Effect.Effect<unknown, unknown, LockBackend>> = {
    standby: (work) => Leader.run("k", () => work),
    waiter: (work) => Lock.guard(work, "k", { wait: "forever" })
  }

  it.effect.each(Object.keys(callers))(
    "a %s outlasts the denials of a starting server",
    (name) =>
      Effect.gen(function*() {
        const { one, two } = yield* twoProcesses
        const { handle } = yield* one.acquire("owner")
        yield* two.inspect()
        let denials = 0
        two.fault = () => ++denials <= 2 ? forbidden : undefined
        let hasRun = false
        const caller = yield* callers[name]!(Effect.sync(() => void (hasRun = true))).pipe(
          Effect.provideService(LockBackend, two.backend),
          Effect.forkChild
        )
        yield* one.release("owner", handle)
        yield* until("the work", Effect.map(TestClock.adjust(250), () => hasRun || caller.pollUnsafe() !== undefined))
        assert.isTrue(hasRun)
      })
  )

  it.effect("a job runs the tick whose attempt a starting server has denied", () =>
    Effect.gen(function*() {
      const one = yield* processOn(yield* fakeApi(), { expiry: "serverDate" })
      yield* one.acquire("owner", { key: "other" })
      let denials = 0
      one.fault = ({ body }) => body.includes(`"name":"k-`) && ++denials <= 2 ? forbidden : undefined
      const ticks: Array<number> = []
      const job = yield* Effect.map(Job.tick, ({ due }) => ticks.push(due.epochMilliseconds)).pipe(
        Job.schedule("k", Schedule.cron("30 0 * * * *", "UTC"), { atMostFor: "10 minutes" }),
        Effect.provideService(LockBackend, one.backend),
        Effect.forkChild
      )
      yield* until(
        "a run",
        Effect.map(TestClock.adjust(250), () => ticks.length > 0 || job.pollUnsafe() !== undefined)
      )
      assert.isAbove(denials, 2)
      assert.deepStrictEqual(ticks, [30_000])
    }))
})
