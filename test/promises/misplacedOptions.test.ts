/** Async code passes a URL, a signal, or a promise that it has not awaited, in place of options. */
import { assert, describe, it } from "@effect/vitest"
import { acquire, fromLayer, type Locks } from "effect-lock/promises"
import { fromUrl } from "effect-lock/promises/fromUrl"
import { lead, listJobs, pauseJob } from "effect-lock/promises/jobs"
import { assertHeld } from "effect-lock/promises/sql"
import { aborted, never } from "./calls.ts"
import { instance, memory, useInstances } from "./instances.ts"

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
  pauseJob: (given) => pauseJob(instance(), "k", "1h", given)
}

const values = {
  "a URL": new URL("memory:hunter2"),
  "a promise": Promise.resolve({}),
  "an AbortSignal": AbortSignal.abort()
}

describe.each(Object.entries(values))("%s", (kind, value) => {
  useInstances()

  it.each(Object.entries(calls))("is refused by %s", async (_, call) => {
    const outcome = await Promise.resolve().then(() => call(value as never)).then(() => "accepted", String)
    assert.include(outcome, `InvalidLockRequest: options is ${kind}; allowed: an object with named options`)
  })
})
