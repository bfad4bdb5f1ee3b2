/** Several `Locks` on one memory, which stand for several instances, under fake timers. */
import { afterEach, assert, beforeEach } from "@effect/vitest"
import type { Layer } from "effect"
import type { LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { fromLayer, type Locks } from "effect-lock/promises"
import { vi } from "vitest"
import { linesAndLogger, wordsOfEffect } from "./calls.ts"

export const nightly = { cron: "0 2 * * *", timeZone: "Europe/Berlin", atMostFor: "10m" } as const
/** Each test begins ten seconds before this tick of `nightly`. */
export const firstTick = "2030-01-01T01:00:00.000Z"

export const pass = (seconds: number) => vi.advanceTimersByTimeAsync(seconds * 1000)
export const sleep = (seconds: number) => new Promise((resolve) => setTimeout(resolve, seconds * 1000))

export let memory: ReturnType<typeof Memory.layer>
export let log: ReturnType<typeof linesAndLogger>
const instances: Array<Locks> = []

export const instance = (layer: Layer.Layer<LockBackend, unknown> = memory): Locks => {
  instances.push(fromLayer(layer, { logger: log.logger }))
  return instances.at(-1)!
}

/** Gives each test of the calling file a new memory, and checks afterwards that no timer is left. */
export const useInstances = (): void => {
  beforeEach(() => {
    vi.useFakeTimers({ now: Date.parse(firstTick) - 10_000 })
    memory = Memory.layer()
    log = linesAndLogger()
  })

  afterEach(async ({ task }) => {
    const closed = Promise.all(instances.splice(0).map((locks) => locks.close()))
    // A failed test may have left work under a lock, and `close` would wait for that work until the hook times out.
    if (task.result?.state === "fail") {
      vi.useRealTimers()
      return
    }
    await closed
    const timers = vi.getTimerCount()
    vi.useRealTimers()
    assert.strictEqual(timers, 0)
    for (const line of log.lines) assert.notMatch(line.split("\n")[0]!, wordsOfEffect)
  })
}
