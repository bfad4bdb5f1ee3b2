/** Locks in memory under fake timers. `scripts/release/checks/jest.ts` tries those of Jest. */
import { afterEach, assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Lock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { acquire, fromLayer } from "effect-lock/promises"
import { faultyServer } from "effect-lock/promises/testing"
import { once } from "node:events"
import { mock } from "node:test"
import { vi } from "vitest"
import { failure, isFree, nameOf, never, watched } from "./calls.ts"

const realImmediate = setImmediate

const runners = [
  {
    name: "Vitest",
    fake: () => vi.useFakeTimers(),
    restore: () => void vi.useRealTimers(),
    pass: (seconds: number) => vi.advanceTimersByTimeAsync(seconds * 1000)
  },
  {
    name: "node:test",
    fake: () => mock.timers.enable(),
    restore: () => mock.timers.reset(),
    pass: async (seconds: number) => {
      for (let second = 0; second < seconds; second++) {
        await new Promise((resolve) => realImmediate(resolve))
        mock.timers.tick(1000)
      }
    }
  }
]

/** Two callers take turns until the event loop has run, or give up after very many turns. */
const letsEventLoopRun = async (): Promise<boolean> => {
  const locks = fromLayer(Memory.layer())
  const eventLoop = { hasRun: false }
  realImmediate(() => eventLoop.hasRun = true)
  await Promise.all([1, 2].map(async () => {
    for (let iteration = 0; iteration < 20_000 && !eventLoop.hasRun; iteration++) {
      await locks.withLock("k", async () => {})
    }
  }))
  return Promise.resolve(eventLoop.hasRun).finally(locks.close)
}

describe.each(runners)("under the fake timers of $name", ({ fake, pass, restore }) => {
  afterEach(restore)

  it("callers take turns while the time stands still, and let the event loop run", async () => {
    fake()
    assert.isTrue(await letsEventLoopRun())
  })

  it("a wait ends and a lease is renewed, also in a second test on the same locks", async () => {
    const locks = fromLayer(Memory.layer())
    for (const key of ["first", "second"]) {
      fake()
      const lock = await acquire(locks, key)
      const waiter = watched(locks.withLock(key, { wait: "1m" }, never))
      await pass(55)
      assert.strictEqual(waiter(), "pending")
      await pass(10)
      assert.strictEqual(waiter(), "LockContended(WaitOver)")
      await lock.release()
      restore()
    }
    await locks.close()
  })

  it("close() returns during an outage, although the test no longer advances the time", async () => {
    fake()
    const server = faultyServer(Memory.layer())
    const locks = fromLayer(server.layer)
    const call = locks.withLock("k", ({ signal }) => once(signal, "abort")).catch(String)
    await pass(1)
    server.startOutage()
    const before = Date.now()
    await locks.close()
    assert.strictEqual(Date.now(), before)
    assert.match(String(await call), /the locks were closed during the work/)
  })

  it("the locks go on with real timers", async () => {
    const locks = fromLayer(Memory.layer())
    fake()
    await locks.withLock("k", { ttl: "1s" }, () => {})
    restore()
    const lock = await acquire(locks, "k", { ttl: "1h" })
    assert.strictEqual(nameOf(await failure(locks.withLock("k", { wait: 1 }, never))), "LockContended(WaitOver)")
    await lock.release().finally(locks.close)
  })
})

it("callers let the event loop run if a test fakes setTimeout, but not Date", async () => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] })
  assert.isTrue(await letsEventLoopRun().finally(() => vi.useRealTimers()))
})

describe("under real timers", () => {
  it("a spy on setTimeout does not starve the event loop", async () => {
    const spy = vi.spyOn(globalThis, "setTimeout")
    assert.isTrue(await letsEventLoopRun().finally(() => spy.mockRestore()))
  })

  it("async code and Effect code share one layer's memory", async () => {
    const layer = Memory.layer()
    const locks = fromLayer(layer)
    const query = Effect.promise(() => isFree(locks)).pipe(Lock.guard("k", { ttl: "1 hour" }), Effect.provide(layer))
    assert.isFalse(await Effect.runPromise(query).finally(locks.close))
  })
})
