/** The timer on Effect's own clock, after a test has discarded its fake timers. It waits a millisecond in real time. */
import { afterEach, assert, describe, it } from "@effect/vitest"
import { Clock, Effect } from "effect"
import { AsyncLocalStorage, createHook } from "node:async_hooks"
import { mock } from "node:test"
import { vi } from "vitest"
import { sleepInBackground, Timer, type TimerEntry } from "../../../../src/internal/lock/support/timer.ts"

const realImmediate = setImmediate
const afterTasks = () => new Promise((resolve) => realImmediate(resolve))

const fakes = {
  "Vitest's fake timers": () => void vi.useFakeTimers(),
  "node:test's fake timers": () => mock.timers.enable(),
  "a fake setTimeout": () => mock.timers.enable({ apis: ["setTimeout"] }),
  "a fake setImmediate": () => mock.timers.enable({ apis: ["setImmediate"] })
}

const restore = () => {
  vi.useRealTimers()
  mock.timers.reset()
}
afterEach(restore)

const makeTimer = () => {
  const fiber = Effect.runFork(Effect.void)
  const timer = new Timer(fiber, fiber.getRef(Clock.Clock))
  const entries: Array<TimerEntry> = []
  return {
    sleep: (millis: number) =>
      new Promise<void>((resolve) => {
        const now = timer.now()
        const onDue = () => resolve(timer.cancel(entry))
        const entry: TimerEntry = { dueAt: now.monotonic + millis, heapIndex: -1, ttl: Infinity, onDue }
        entries.push(entry)
        timer.schedule(entry, now)
      }),
    close: () => {
      for (const entry of entries) timer.cancel(entry)
      timer.close()
    }
  }
}

/** Runs `start` and the tasks that it schedules. Returns whether they have set a real timer that keeps Node running. */
const keepsProcessAlive = async (start: () => unknown): Promise<boolean> => {
  const isOurs = new AsyncLocalStorage<true>()
  const timeouts: Array<NodeJS.Timeout> = []
  const hook = createHook({
    init: (_id, type, _trigger, resource) => {
      if (type === "Timeout" && isOurs.getStore()) timeouts.push(resource as NodeJS.Timeout)
    }
  }).enable()
  isOurs.run(true, start)
  await afterTasks()
  hook.disable()
  return timeouts.some((timeout) => timeout.hasRef())
}

describe.each(Object.entries(fakes))("after a test with %s", (_, fake) => {
  it("its own wait and that of a later test both end", async () => {
    const timer = makeTimer()
    fake()
    const own = timer.sleep(1)
    await afterTasks()
    restore()
    await own
    await timer.sleep(1).finally(timer.close)
  })

  it("the pause before the next retry of a release ends", async () => {
    fake()
    const pause = Effect.runPromise(sleepInBackground(1))
    restore()
    await pause
  })
})

it("a wait under fake timers lets the process exit, but the wait of a later test does not", async () => {
  const timer = makeTimer()
  vi.useFakeTimers()
  assert.isFalse(await keepsProcessAlive(() => timer.sleep(60_000)))
  restore()
  assert.isTrue(await keepsProcessAlive(() => timer.sleep(60_000)).finally(timer.close))
})

it("a background pause lets the process exit, also if setTimeout is wrapped", async () => {
  const spy = vi.spyOn(globalThis, "setTimeout")
  assert.isFalse(await keepsProcessAlive(() => Effect.runFork(sleepInBackground(1))).finally(() => spy.mockRestore()))
})
