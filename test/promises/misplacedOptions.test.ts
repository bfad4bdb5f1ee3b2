/** Async code passes a URL, or a promise that it has not awaited, in place of options. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { acquire, fromLayer, type Locks } from "effect-lock/promises"
import { fromUrl } from "effect-lock/promises/fromUrl"
import { lead, listJobs, pauseJob } from "effect-lock/promises/jobs"
import { assertHeld } from "effect-lock/promises/sql"
import { onTestFinished, vi } from "vitest"
import { Warned } from "../../src/internal/contract/optionWarnings.ts"
import { aborted, never } from "./calls.ts"
import { instance, log, memory, pass, useInstances } from "./instances.ts"

const useOnce = (locks: Locks) => locks.withLock("k", () => {}).finally(locks.close)

const calls: Record<string, (given: never) => Promise<unknown>> = {
  fromUrl: (given) => useOnce(fromUrl("memory:", given)),
  fromLayer: (given) => useOnce(fromLayer(memory, given)),
  "the defaults of fromUrl": (defaults) => useOnce(fromUrl("memory:", { defaults })),
  "the defaults of fromLayer": (defaults) => useOnce(fromLayer(memory, { defaults })),
  withLock: (given) => instance().withLock("k", given, () => {}),
  withLockIfAvailable: (given) => instance().withLockIfAvailable("k", given, () => {}),
  acquire: async (given) => (await acquire(instance(), "k", given)).release(),
  lead: (given) => lead(instance(), "k", given, ({ signal }) => aborted(signal)),
  assertHeld: (given) => instance().withLock("k", (held) => assertHeld(held, never, given)),
  listJobs: (given) => listJobs(instance(), given),
  pauseJob: (given) => Promise.all([pauseJob(instance(), "k", "1h", given), pass(30)])
}

describe.each(Object.entries({ URL: new URL("memory:hunter2"), promise: Promise.resolve({}) }))(
  "a %s",
  (kind, value) => {
    useInstances()

    it.each(Object.entries(calls))("logs one warning in %s, which goes on", async (_, call) => {
      Effect.runSync(Warned).clear()
      const spy = vi.spyOn(console, "warn").mockImplementation((line) => log.logger.warn(line))
      onTestFinished(() => spy.mockRestore())
      await call(value as never)
      await call(value as never)
      assert.lengthOf(log.lines.filter((line) => line.includes(`a ${kind} in place of the options`)), 1)
      assert.notInclude(log.lines.join(), "hunter2")
    })
  }
)
