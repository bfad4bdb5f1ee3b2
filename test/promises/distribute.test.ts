/** `distribute`. Several `Locks` on one memory stand for several instances. */
import { assert, it } from "@effect/vitest"
import { Effect, Layer } from "effect"
import { LockBackend } from "effect-lock"
import { detached, fenceOf, InvalidLockRequest, lockHealth, type LockUnhealthy } from "effect-lock/promises"
import {
  distribute,
  type HeldPartition,
  type PartitionsOptions,
  type RunningJob,
  schedule
} from "effect-lock/promises/jobs"
import { loseNow } from "effect-lock/promises/testing"
import { names } from "../support/simulation/Fleet.ts"
import { aborted, failure, isFree, nameOf, never, watched } from "./calls.ts"
import { instance, log, memory, pass, sleep, useInstances } from "./instances.ts"

useInstances()

/** Work that goes on for `stopping` seconds after its signal is aborted. */
const worker = (stopping = 0) => {
  const running = new Map<string, HeldPartition>()
  const work = async (held: HeldPartition) => {
    running.set(held.partition, held)
    await aborted(held.signal)
    if (stopping > 0) await sleep(stopping)
    running.delete(held.partition)
  }
  return { running, work }
}

it("two instances share the partitions, and a partition moves only after its work has ended", async () => {
  const [first, second, options] = [worker(20), worker(), { partitions: names(4), rebalanceAfter: "5s" } as const]
  const group = await distribute(instance(), "g", options, first.work)
  await pass(40)
  const before = new Map(first.running)
  await distribute(instance(), "g", options, second.work)
  await pass(20)
  assert.deepStrictEqual([first.running.size, second.running.size], [4, 0])
  await pass(15)
  assert.deepStrictEqual([first.running.size, second.running.size], [2, 2])
  for (const [partition, held] of second.running) {
    assert.strictEqual(fenceOf(held).key, `g/${partition}`)
    assert.isTrue(held.fencingToken! > before.get(partition)!.fencingToken!)
  }

  const stopped = watched(group.stop())
  await pass(19)
  assert.deepStrictEqual([stopped(), second.running.size], ["pending", 2])
  await pass(4)
  assert.deepStrictEqual([stopped(), second.running.size], ["undefined", 4])
  assert.deepStrictEqual(log.lines, [])
})

it("close() waits for the slowest partition, and says so", async () => {
  const locks = instance()
  await distribute(locks, "g", { partitions: ["a", "b"] }, async ({ partition, signal }) => {
    await aborted(signal)
    if (partition === "a") await sleep(10)
  })
  await pass(5)
  const closed = watched(locks.close())
  await pass(9)
  assert.strictEqual(closed(), "pending")
  assert.match(log.lines.join(), /close\(\) still waits for the work/)
  await pass(2)
  assert.strictEqual(closed(), "undefined")
  assert.isTrue(await isFree(instance(), "g/a"))
})

it("a partition that leaves the list is aborted with its nested calls, and the others go on", async () => {
  const [locks, ends] = [instance(), [] as Array<string>]
  let [list, listings] = [["a", "b"], 0]
  const partitions = async () => (listings++, list)
  await distribute(
    locks,
    "g",
    { partitions, listEvery: "1m" },
    ({ partition }) =>
      locks.withLock(`inner/${partition}`, ({ signal }) => aborted(signal).then(() => ends.push(partition)))
  )
  await pass(5)
  list = ["b"]
  await pass(60)
  assert.deepStrictEqual([ends, listings, log.lines], [["a"], 2, []])
})

it.for(["waits", "returns"])("a job ends with its partition, whose work %s, unless it is detached", async (how) => {
  const [locks, runs] = [instance(), [] as Array<string>]
  const every = (key: string) => schedule(locks, key, { every: "10s", atMostFor: "1s" }, () => runs.push(key))
  let list = ["a"]
  await distribute(locks, "g", { partitions: () => list }, async ({ signal }) => {
    await Promise.all([every("own"), detached(() => every("detached"))])
    if (how === "waits") await aborted(signal)
  })
  await pass(30)
  assert.include(runs, "own")
  list = []
  await pass(15)
  runs.length = 0
  await pass(20)
  assert.deepStrictEqual([runs, log.lines], [["detached", "detached"], []])
})

it("a partition keeps its lock until the run of its job has ended", async () => {
  const locks = instance()
  const group = await distribute(
    locks,
    "g",
    { partitions: ["a"] },
    () =>
      schedule(locks, "sync", { every: "10s", atMostFor: "1m" }, ({ signal }) => aborted(signal).then(() => sleep(3)))
  )
  await pass(20)
  const stopped = watched(group.stop())
  await pass(2)
  assert.deepStrictEqual([stopped(), await isFree(instance(), "g/a")], ["pending", false])
  await pass(2)
  assert.deepStrictEqual([stopped(), await isFree(instance(), "g/a")], ["undefined", true])
})

it.for(["throws", "stops it"])("work that schedules a job and %s starts again without that job", async (how) => {
  const [locks, jobs] = [instance(), [] as Array<RunningJob>]
  await distribute(locks, "g", { partitions: ["a"] }, async () => {
    const job = await schedule(locks, "sync", { every: "1h", atMostFor: "1s" }, () => {})
    if (jobs.push(job) > 1) return
    if (how === "throws") throw new Error("no work")
    await job.stop()
  })
  await pass(30)
  assert.deepStrictEqual(jobs.map((job) => job.nextTick() !== undefined), [false, true])
})

it("the reason of an aborted signal names the partition, because its group goes on", async () => {
  const signals: Array<AbortSignal> = []
  let list = ["a"]
  await distribute(instance(), "g", { partitions: () => list }, ({ signal }) => {
    if (signals.push(signal) === 1) throw new Error("no work")
    return aborted(signal)
  })
  await pass(5)
  list = []
  await pass(10)
  assert.deepStrictEqual(signals.map(({ reason }) => String(reason)), [
    "AbortError: partition \"g/a\" has ended its term",
    "AbortError: partition \"g/a\" was stopped"
  ])
})

it("onError gets what the work and the list have thrown, and both run again", async () => {
  const [noWork, noList] = [new Error("no work"), new Error("no list")]
  const errors: Array<unknown> = []
  let [listings, starts] = [0, 0]
  const partitions = () => {
    if (++listings === 2) throw noList
    return listings === 1 ? ["a"] : ["a", "b"]
  }
  await distribute(instance(), "g", { partitions, onError: (error) => errors.push(error) }, ({ signal }) => {
    if (++starts === 1) throw noWork
    return aborted(signal)
  })
  await pass(30)
  assert.sameOrderedMembers(errors, [noWork, noList])
  assert.strictEqual(starts, 3)
})

it("lockHealth reports a partition whose work outlasts its lock", async () => {
  const [locks, { running, work }] = [instance(), worker(10)]
  const group = await distribute(locks, "g", { partitions: ["a", "b"] }, work)
  await pass(5)
  await loseNow(locks, "g/b")
  await pass(1)
  assert.strictEqual(nameOf(running.get("b")!.signal.reason), "LockLost(Gone)")
  const { hasLostWork, leases } = await failure(lockHealth(locks)) as LockUnhealthy
  assert.deepStrictEqual([hasLostWork, leases.map(({ key }) => key)], [true, ["g/b"]])
  await pass(15)
  await lockHealth(locks)
  assert.isFalse(running.get("b")!.signal.aborted)
  await Promise.all([group.stop(), pass(11)])
})

it("work that awaits its own group's stop() is logged", async () => {
  const end = Promise.withResolvers<void>()
  const group = await distribute(instance(), "g", { partitions: ["a", "b"] }, async ({ partition, signal }) => {
    await sleep(1)
    await (partition === "a" ? Promise.race([group.stop(), end.promise]) : aborted(signal))
  })
  await pass(15)
  end.resolve()
  assert.match(log.lines.join(), /group "g" still runs 10s after its work called stop\(\), so nobody can take over/)
})

it.for<[field: string, name: string, options: unknown]>([
  ["name", "billing/eu", { partitions: ["1"] }],
  ["partitions", "g", {}],
  ["partitions", "g", { partitions: names(10_001) }],
  ["partitions", "g", { partitions: Promise.resolve(["1"]) }],
  ["partition", "g", { partitions: [1] }],
  ["listEvery", "g", { partitions: never, listEvery: "often" }],
  ["onError", "g", { partitions: ["1"], onError: "log" }],
  ["\"away\"", "g", { partitions: ["1"], away: "1s" }]
])("an invalid %s is refused (%#)", async ([field, name, options]) => {
  const error = await failure(distribute(instance(), name, options as PartitionsOptions, never))
  assert.strictEqual(error instanceof InvalidLockRequest && error.field, field)
})

it.for(["while it runs", "while it stops"])("a partition that is lost %s ends its job's gracePeriod", async (when) => {
  const locks = instance()
  const signals: Array<AbortSignal> = []
  const options = { every: "10s", atMostFor: "1h", gracePeriod: "10m" } as const
  const group = await distribute(
    locks,
    "g",
    { partitions: ["a"] },
    () => schedule(locks, "job", options, ({ signal }) => signals.push(signal) && aborted(signal))
  )
  await pass(20)
  if (when === "while it stops") void group.stop()
  await pass(5)
  assert.deepStrictEqual(signals.map(({ aborted }) => aborted), [false])
  const loss = loseNow(locks, "g/a")
  await pass(1)
  await loss
  assert.isTrue(signals[0]!.aborted)
  void group.stop()
  await pass(700)
})

it("in an outage, the stop of a lost partition's job waits for the run, but not for the server", async () => {
  let isCutOff = false
  const unlessCutOff = <A, E>(request: Effect.Effect<A, E>) => Effect.suspend(() => isCutOff ? Effect.never : request)
  const backend = Effect.flatMap(LockBackend, (real) =>
    LockBackend.make({
      ...real,
      tryAcquire: (request) => unlessCutOff(real.tryAcquire(request)),
      renew: (request) => unlessCutOff(real.renew(request)),
      release: (request) => unlessCutOff(real.release(request))
    }))
  const locks = instance(Layer.provide(Layer.effect(LockBackend, backend), memory))
  const times = { lost: NaN, runEnded: NaN, stopped: NaN }
  const group = await distribute(locks, "g", { partitions: ["a"] }, async ({ signal }) => {
    const job = await schedule(locks, "job", { every: "1h", atMostFor: "10m" }, async (run) => {
      isCutOff = true
      await aborted(run.signal)
      await sleep(1)
      times.runEnded = Date.now()
    })
    await aborted(signal)
    times.lost = Date.now()
    await job.stop()
    times.stopped = Date.now()
  })
  await pass(60)
  assert.strictEqual(times.runEnded - times.lost, 1000)
  assert.closeTo(times.stopped - times.runEnded, 100, 100)
  isCutOff = false
  void group.stop()
  await pass(60)
})
