/** Each way in which an error reaches async code keeps its `message`. promises.test.ts has the errors of `withLock`. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer } from "effect"
import { LockBackend, LockBackendError, Misconfigured, Unreachable } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { QuorumNotReached } from "effect-lock/layers/Redlock"
import { acquire, fenceOf, fromLayer, type Held, inspect, lockHealth, type Locks } from "effect-lock/promises"
import { jobHealth, lead, pauseJob, schedule } from "effect-lock/promises/jobs"
import { acquirePersistent, extendPersistent } from "effect-lock/promises/persistent"
import { assertHeld } from "effect-lock/promises/sql"
import { faultyServer, loseNow } from "effect-lock/promises/testing"
import { once } from "node:events"
import { Worker } from "node:worker_threads"
import { aborted, assertKeepsMessage, failure, never } from "./calls.ts"
import { instance, memory, nightly, pass, sleep, useInstances } from "./instances.ts"

type Work = (held: Held) => Promise<void>

/** Starts work that runs until its signal is aborted, and returns that signal's reason after `stop`. */
const reasonOf = async (start: (work: Work) => Promise<unknown>, stop: () => Promise<unknown>): Promise<unknown> => {
  let reason: unknown
  start(async ({ signal }) => void (reason = await aborted(signal))).catch(() => {})
  await pass(11)
  await Promise.all([stop(), pass(60)])
  return reason
}

/** Locks whose backend can't be built. */
const failingWith = (error: unknown): Locks => instance(Layer.effect(LockBackend, Effect.fail(error)))

const buildError = (reason: LockBackendError["reason"]) =>
  new LockBackendError({ backend: "stub", operation: "build", reason })

const lostHandle = async (locks: Locks) => {
  const handle = await acquire(locks, "k")
  await loseNow(locks, "k")
  return handle
}

const errors: ReadonlyArray<readonly [name: string, text: RegExp, errorOf: (locks: Locks) => Promise<unknown>]> = [
  ["acquire", /is held by/, (locks) => locks.withLock("k", () => failure(acquire(instance(), "k", { wait: 0 })))],
  ["the release of a lost handle", /was lost/, async (locks) => failure((await lostHandle(locks)).release())],
  ["the signal of a released handle", /has been released/, async (locks) => {
    const handle = await acquire(locks, "k")
    await handle.release()
    return handle.signal.reason
  }],
  ["the signal of failed work", /has failed/, async (locks) => {
    const signal = await failure(locks.withLock("k", ({ signal }) => Promise.reject(signal)))
    return (signal as AbortSignal).reason
  }],
  ["the signal of a lock that is lost in an outage", /was lost/, async () => {
    const server = faultyServer(memory)
    const locks = instance(server.layer)
    const reason = await reasonOf((work) => locks.withLock("k", work), async () => server.startOutage())
    server.endOutage()
    assert.instanceOf((reason as Error).cause, LockBackendError)
    return reason
  }],
  ["a waiting call whose outer lock is lost", /was lost/, async (locks) => {
    let inner: Promise<unknown> | undefined
    await instance().withLock("z", () => failure(locks.withLock("k", () => {
      inner = failure(locks.withLock("z", never))
      return loseNow(locks, "k")
    })))
    return inner
  }],
  [
    "the signal of work that close stops",
    /were closed/,
    (locks) => reasonOf((work) => locks.withLock("k", work), locks.close)
  ],
  [
    "the signal of a job that overruns",
    /took longer/,
    (locks) => reasonOf((work) => schedule(locks, "k", { ...nightly, atMostFor: "5s" }, work), async () => {})
  ],
  [
    "the signal of a leader that loses its lock",
    /was lost/,
    (locks) => reasonOf((work) => lead(locks, "k", { away: "1h" }, work), () => loseNow(locks, "k"))
  ],
  [
    "the signal of a leader that is stopped",
    /was stopped/,
    (locks) => reasonOf((work) => lead(locks, "k", work), locks.close)
  ],
  ["schedule", /atMostFor/, (locks) => failure(schedule(locks, "k", { ...nightly, atMostFor: -1 }, never))],
  [
    "lead",
    /wrong password/,
    () => failure(lead(failingWith(buildError(new Misconfigured({ detail: "wrong password" }))), "k", never))
  ],
  ["pauseJob", /allowed/, (locks) => failure(pauseJob(locks, "k", -1))],
  ["jobHealth", /still runs/, async (locks) => {
    await schedule(locks, "k", { ...nightly, atMostFor: "5s" }, () => sleep(30))
    await pass(19)
    return failure(jobHealth(locks)).finally(() => pass(30))
  }],
  ["lockHealth", /is lost/, async (locks) => {
    const call = failure(locks.withLock("k", () => loseNow(locks, "k").then(() => sleep(5))))
    await pass(1)
    return failure(lockHealth(locks)).finally(() => Promise.all([call, pass(5)]))
  }],
  [
    "acquirePersistent",
    /is held by/,
    (locks) =>
      locks.withLock("k", () => failure(acquirePersistent(instance(), "k", { owner: "o", ttl: "1h", wait: 0 })))
  ],
  ["extendPersistent", /was lost/, (locks) => failure(extendPersistent(locks, "k", { owner: "o", ttl: "1h" }))],
  ["assertHeld", /was lost/, async (locks) => {
    const handle = await lostHandle(locks)
    return failure(assertHeld(handle, never)).finally(() => failure(handle.release()))
  }],
  [
    "fenceOf",
    /without a fencing token/,
    (locks) => failure(locks.withLock("k", { limit: 1 }, (held) => fenceOf(held)))
  ],
  ["inspect, without a quorum", /no quorum/, () => {
    const cause = new QuorumNotReached({ nodes: 3, needed: 2, granted: 0, held: 0, failures: [] })
    return failure(inspect(failingWith(buildError(new Unreachable({ detail: "no quorum", cause }))), "k"))
  }]
]

describe("in one thread", () => {
  useInstances()

  it.for(errors)("the error of %s keeps its message", async ([, text, errorOf]) => {
    const error = await errorOf(instance())
    assert.match((error as Error).message, text)
    assertKeepsMessage(error)
  })

  it("a message that the work has changed survives the enclosing call", async () => {
    const locks = instance()
    const addContext = (error: Error) => Promise.reject(Object.assign(error, { message: "order 7" }))
    const error = await failure(locks.withLock("k", () => locks.withLock("", never).catch(addContext)))
    assert.propertyVal(error, "message", "order 7")
  })

  it("the error of a user's own layer stays as it is", async () => {
    const own = Object.freeze(new DOMException("mine"))
    assert.strictEqual(await failure(inspect(failingWith(own), "k")), own)
  })
})

it("a worker thread receives the message", async ({ onTestFinished }) => {
  const echo =
    "const { parentPort, workerData } = require('node:worker_threads'); parentPort.postMessage(workerData.message)"
  await using locks = fromLayer(Memory.layer())
  const error = await failure(locks.withLock("", never)) as Error
  const worker = new Worker(echo, { eval: true, workerData: error })
  onTestFinished(async () => void await worker.terminate())
  assert.deepStrictEqual(await once(worker, "message"), [error.message])
})
