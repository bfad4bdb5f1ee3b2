import { assert, describe, it } from "@effect/vitest"
import { acquire, type Held, inspect, lockHealth } from "effect-lock/promises"
import { lead } from "effect-lock/promises/jobs"
import { once } from "node:events"
import { nameOf } from "../support/supersede.ts"
import { instance, log, pass, sleep, useInstances } from "./instances.ts"

useInstances()

const newest = { supersede: true, ttl: "3s" } as const
const outcome = (call: Promise<unknown>) => call.then(() => "completed", nameOf)

describe("supersede in async code", () => {
  it("aborts the work and its nested call, and keeps both locks until they have stopped", async () => {
    const [a, b] = [instance(), instance()]
    const events: Array<string> = []
    const slowToStop = async ({ signal }: Held) => {
      await once(signal, "abort")
      events.push(nameOf(signal.reason))
      await sleep(10)
      events.push("stopped")
    }
    const old = outcome(a.withLock("chat", newest, () => a.withLock("provider", { limit: 1 }, slowToStop)))
    await pass(1)
    const next = outcome(b.withLock("chat", newest, () => events.push("the newer call runs")))
    await pass(9)
    assert.deepStrictEqual(events, ["LockLost(Superseded)"])
    assert.deepInclude(await lockHealth(a), { held: 2 })
    await pass(4)
    assert.deepStrictEqual(events.slice(1), ["stopped", "the newer call runs"])
    assert.deepStrictEqual([await old, await next, log.lines], ["LockLost(Superseded)", "completed", []])
    assert.isEmpty(await inspect(b, "provider"))
  })

  it("aborts a handle's signal, and keeps its lock until the release", async () => {
    const [a, b] = [instance(), instance()]
    const handle = await acquire(a, "chat", newest)
    const next = outcome(b.withLock("chat", newest, () => {}))
    await pass(10)
    assert.strictEqual(nameOf(handle.signal.reason), "LockLost(Superseded)")
    assert.lengthOf(await inspect(b, "chat"), 1)
    assert.strictEqual(await outcome(handle.release()), "LockLost(Superseded)")
    await pass(3)
    assert.deepStrictEqual([await next, log.lines], ["completed", []])
  })

  const abortError = () => new DOMException("aborted", "AbortError")
  it.each([
    ["two aborts", new AggregateError([abortError(), abortError()]), 0],
    ["a destroyed stream", Object.assign(new Error("Premature close"), { code: "ERR_STREAM_PREMATURE_CLOSE" }), 0],
    ["an abort and a failed rollback", new AggregateError([abortError(), new Error("no rollback")]), 1]
  ])("logs only a real failure of work that stops with %s", async (_, error, lines) => {
    const work = ({ signal }: Held) => once(signal, "abort").then(() => Promise.reject(error))
    const old = outcome(instance().withLock("chat", newest, work))
    await pass(1)
    await Promise.all([instance().withLock("chat", newest, () => {}), pass(2)])
    assert.strictEqual(await old, "LockLost(Superseded)")
    assert.lengthOf(log.lines, lines)
  })

  it("refuses a lower rank", async () => {
    await instance().withLock("chat", { supersede: { rank: 2 } }, () => {})
    const late = instance().withLock("chat", { supersede: { rank: 1 } }, () => assert.fail())
    assert.strictEqual(await outcome(late), "LockContended(Superseded)")
  })

  it("is refused where it can't work, also by the types", async () => {
    const [locks, work] = [instance(), () => {}]
    const calls = [
      // @ts-expect-error several keys
      () => locks.withLock(["a", "b"], { supersede: true }, work),
      // @ts-expect-error a read lock
      () => locks.withLock("a", { supersede: true, mode: "shared" }, work),
      // @ts-expect-error permits
      () => locks.withLock("a", { supersede: true, limit: 2 }, work),
      // @ts-expect-error no wait
      () => locks.withLockIfAvailable("a", { supersede: true }, work),
      // @ts-expect-error several keys
      () => acquire(locks, ["a", "b"], { supersede: true }),
      // @ts-expect-error a leader
      () => lead(locks, "a", { supersede: true }, work)
    ]
    for (const call of calls) assert.match(await outcome(call()), /^InvalidLockRequest\("?supersede"?\)$/)
  })
})
