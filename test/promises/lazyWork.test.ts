/** Async work that returns a generator or an Effect instead of running. */
import { afterEach, assert, beforeEach, describe, it } from "@effect/vitest"
import { Effect, Exit, Layer, Option } from "effect"
import { LockLost } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { fromLayer, type Locks } from "effect-lock/promises"
import { lead, schedule } from "effect-lock/promises/jobs"
import { vi } from "vitest"
import { Warned } from "../../src/internal/contract/optionWarnings.ts"
import { linesAndLogger } from "./calls.ts"

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

const callers: Record<string, (locks: Locks, work: () => unknown) => Promise<unknown>> = {
  withLock: (locks, work) => Promise.all([locks.withLock("k", work), locks.withLock("j", work)]),
  withLockIfAvailable: (locks, work) => locks.withLockIfAvailable("k", work),
  "a job": (locks, work) => schedule(locks, "k", { every: "2s", atMostFor: "1s" }, work),
  "a leader": (locks, work) => lead(locks, "k", work)
}

const strict = new Proxy(
  {},
  { has: () => assert.fail(), get: (_, name) => name === "then" ? undefined : assert.fail() }
)

const works: Record<string, readonly [work: () => unknown, warning?: RegExp]> = {
  "an async generator": [async function*() {}, /is a generator function.* Iterate over it .*\(lock "k"\)/],
  "a generator": [function*() {}, /is a generator function/],
  "an Effect": [() => Effect.sync(() => 1), /has returned an Effect .* Effect\.runPromise.*\(lock "k"\)/],
  "a promise of an Effect": [async () => Effect.sync(() => 1), /has returned an Effect/],
  "an Exit": [() => Exit.fail("no")],
  "an Option": [() => Option.some(1)],
  "a tagged error": [() => new LockLost({ key: "k", ownerId: "a", reason: "Gone" })],
  "an array's iterator": [() => [1].values()],
  "a proxy that rejects unknown properties": [() => strict]
}

describe("lazy work", () => {
  for (const [caller, call] of Object.entries(callers)) {
    for (const [name, [work, warning]] of Object.entries(works)) {
      it(`${caller} that returns ${name} ${warning ? "warns once" : "does not warn"}`, async () => {
        const { lines, logger } = linesAndLogger()
        const locks = fromLayer(Layer.merge(Memory.layer(), Layer.succeed(Warned, new Set<string>())), { logger })
        await Promise.all([call(locks, work), vi.advanceTimersByTimeAsync(10_000)])
        await locks.close()
        const warnings = lines.filter((line) => !line.startsWith("info") && !line.includes("returns at once"))
        assert.lengthOf(warnings, warning ? 1 : 0)
        if (warning) assert.match(warnings[0]!, warning)
      })
    }
  }
})
