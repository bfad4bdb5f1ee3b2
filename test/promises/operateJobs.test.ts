/** An operator's functions in `effect-lock/promises/jobs`. The job is due ten seconds after each test begins. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer } from "effect"
import { LockBackend } from "effect-lock"
import { detached, InvalidLockRequest } from "effect-lock/promises"
import {
  jobHealth,
  jobStatus,
  listJobs,
  pauseJob,
  rerunJob,
  resumeJob,
  schedule,
  stopRun
} from "effect-lock/promises/jobs"
import { unreachable } from "../support/stubBackend.ts"
import { aborted, failure, watched } from "./calls.ts"
import { firstTick, instance, nightly, pass, sleep, useInstances } from "./instances.ts"

useInstances()

/** Lets ten seconds pass, and returns the call's result. */
const soon = async <A>(call: Promise<A>): Promise<A> => (await Promise.all([call, pass(10)]))[0]

describe("an operator in async code", () => {
  it("stops a run, pauses and resumes the job, and reruns it at once", async () => {
    const [locks, operator, kinds] = [instance(), instance(), [] as Array<string>]
    await schedule(locks, "k", nightly, ({ kind, signal }) => kinds.push(kind) === 1 ? aborted(signal) : undefined)
    await pass(20)
    assert.strictEqual(await soon(stopRun(operator, "k")), "Stopping")
    assert.strictEqual(await soon(pauseJob(operator, "k", "12h")), "Paused")
    const { pausedUntil } = await jobStatus(operator, "k")
    assert.match(pausedUntil!, /^2030-01-01T13:00:/)
    assert.deepStrictEqual(await soon(listJobs(operator, { maxAge: "25h" })), [{
      key: "k",
      health: "paused",
      lastTick: { due: firstTick, state: "cutShort", starts: 1 },
      lastSuccess: null,
      running: null,
      pausedUntil
    }])
    assert.deepStrictEqual([await resumeJob(operator, "k"), await rerunJob(locks, "k")], ["Resumed", "Requested"])
    await pass(0.1)
    assert.deepStrictEqual(kinds, ["scheduled", "rerun"])
  })

  it("another process finds a rerun within pollEvery", async () => {
    let runs = 0
    await schedule(instance(), "k", { ...nightly, pollEvery: "5s" }, () => runs++)
    await pass(60)
    await rerunJob(instance(), "k")
    await pass(6)
    assert.strictEqual(runs, 2)
  })

  it("with pollEvery: Infinity, only the job's own process can start a rerun", async () => {
    let runs = 0
    const locks = instance()
    await schedule(locks, "k", { ...nightly, pollEvery: Infinity }, () => runs++)
    await pass(60)
    await rerunJob(instance(), "k")
    await pass(1000)
    assert.strictEqual(runs, 1)
    await rerunJob(locks, "k")
    await pass(1)
    assert.strictEqual(runs, 2)
  })

  it("gives up a pause when its signal is aborted", async () => {
    const [locks, controller] = [instance(), new AbortController()]
    await schedule(locks, "k", nightly, () => sleep(60))
    await pass(20)
    const pausing = failure(pauseJob(instance(), "k", "1h", { signal: controller.signal }))
    await pass(10)
    controller.abort("never mind")
    assert.strictEqual(await pausing, "never mind")
    await pass(120)
    assert.notProperty(await jobStatus(locks, "k"), "pausedUntil")
  })

  it("a run can't wait for the pause of its own job, but can start it detached", async () => {
    const locks = instance()
    let [refusal, answer]: [unknown, () => string] = [undefined, () => "not asked"]
    await schedule(locks, "k", nightly, async () => {
      refusal = await failure(pauseJob(locks, "k", "1h"))
      answer = watched(detached(() => pauseJob(locks, "k", "1h")))
    })
    await pass(60)
    assert.isTrue(refusal instanceof InvalidLockRequest)
    assert.strictEqual(answer(), "Paused")
  })

  it("refuses a wrong time, signal or option", async () => {
    const locks = instance()
    const calls = [
      pauseJob(locks, "k", "29d"),
      pauseJob(locks, "k", "1h", { signal: "stop" as never }),
      listJobs(locks, { maxage: "1h" } as never)
    ]
    for (const error of await Promise.all(calls.map(failure))) assert.isTrue(error instanceof InvalidLockRequest)
  })
})

describe("jobHealth", () => {
  it("rejects while a run goes on past its atMostFor", async () => {
    const locks = instance()
    await schedule(locks, "k", { ...nightly, atMostFor: "5s" }, () => sleep(30))
    await pass(14)
    await jobHealth(locks)
    await pass(5)
    assert.propertyVal(await failure(jobHealth(locks)), "_tag", "JobUnhealthy")
    await pass(30)
    await jobHealth(locks)
  })

  it("resolves although the backend can't be built in an outage", async () => {
    assert.isUndefined(await jobHealth(instance(Layer.effect(LockBackend, Effect.fail(unreachable("acquire"))))))
  })
})
