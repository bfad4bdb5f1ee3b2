/** On real masters, a job's pause stays ended although some of them have missed its end. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Logger } from "effect"
import { Job, Lock, LockBackend } from "effect-lock"
import { encode } from "../../../src/internal/common/names/encodedName.ts"
import { pausePrefix, recordId, recordKeyOf } from "../../../src/internal/job/storage/format.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import { allFree, backendOn, type Master, masters, operations } from "./masters.ts"

/** In milliseconds. An instance would write a record that expires much sooner again, which also removes an old one. */
const lifetime = 28 * 24 * 3_600_000

/** Stores a cooldown on exactly these masters. On a minority, that is what a missed end leaves behind. */
const cooldownOn = (of: ReadonlyArray<Master>, ownerId: string, key = "k") =>
  Effect.forEach(of, ({ client }) => {
    const record = `1|${encode(`closed:${ownerId}`)}|1|1|${Math.floor(Date.now() / 1000)}.0|d|{}`
    return Effect.promise(() => client.set(`effect-lock:redlock::l:{${encode(key)}}`, record, "PX", lifetime))
  })

const pauseOn = (of: ReadonlyArray<Master>, name: string) => cooldownOn(of, pausePrefix(Date.now() + lifetime) + name)

const recordOn = (of: ReadonlyArray<Master>, at: number) =>
  cooldownOn(of, recordId({ state: "Succeeded", tick: at, upTo: at, at, starts: 1 }, "random"), recordKeyOf("k"))

const pausesOn = (of: ReadonlyArray<Master>) =>
  Effect.map(Effect.forEach(of, ({ locks }) => locks), (all) => all.flat().filter((id) => id?.includes("pause")).length)

const through = (of: ReadonlyArray<Master>) => Effect.provideServiceEffect(LockBackend, backendOn(of))

describe.skipIf(!isInstalled("redis-server"))("a pause whose end a master has missed", () => {
  it.live("does not refuse a caller, even beside another one", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      yield* pauseOn(all.slice(1, 2), "first")
      yield* pauseOn(all.slice(2), "second")
      yield* operations(yield* backendOn(all)).acquire("caller", { willWait: false })
      yield* until("both copies are gone", Effect.map(pausesOn(all), (count) => count === 0))
    }))

  it.live("does not keep the operator from pausing the job again", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      yield* recordOn(all, Date.now())
      yield* pauseOn(all.slice(1, 2), "first")
      yield* pauseOn(all.slice(2), "second")
      assert.strictEqual(yield* through(all)(Job.pause("k", "1 minute")), "Paused")
    }))

  it.live("counts as in force while another master is away, and ends when that master is back", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      yield* recordOn(all, Date.now())
      yield* pauseOn(all.slice(2), "first")
      yield* all[0]!.proxy.refuse
      assert.strictEqual(yield* through(all)(Job.pause("k", "1 hour")), "AlreadyPaused")
      yield* all[0]!.proxy.listen
      yield* operations(yield* backendOn(all)).acquire("caller", { willWait: false })
    }))

  it.live("is ended by resume, with or without a pause in force", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      for (const [second, answer] of [[all.slice(1), "Resumed"], [all.slice(2), "NotPaused"]] as const) {
        yield* pauseOn(all.slice(0, 1), "first")
        yield* pauseOn(second, "second")
        assert.strictEqual(yield* through(all)(Job.resume("k")), answer)
        yield* allFree(all)
      }
    }))

  it.live("is removed by an idle instance, and so is an old record of the job", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      yield* pauseOn(all.slice(2), "first")
      yield* recordOn(all.slice(0, 2), Date.now() - 1000)
      yield* recordOn(all.slice(2), Date.now() - 2000)
      const job = Job.schedule(Effect.void, "k", Job.every("365 days"), { atMostFor: "1 minute", pollEvery: 1000 })
      yield* Effect.forkScoped(job.pipe(through(all), Effect.provide(Logger.layer([]))))
      yield* allFree(all.slice(2))
    }))

  it.live("is not confused with a live one by an operator who reads only some of the masters", () =>
    Effect.gen(function*() {
      const all = yield* masters(5)
      yield* pauseOn(all.slice(0, 3), "live")
      const backend = yield* backendOn(all.slice(2))
      const reads = Effect.all([Lock.inspect("k"), Lock.status("k"), Job.status("k"), Job.list({ keys: ["k"] })])
      // Each master answers in order, so a repair that one round began would have ended before the third has.
      yield* Effect.repeat(Effect.provideService(reads, LockBackend, backend), { times: 2 })
      assert.strictEqual(yield* pausesOn(all), 3)
    }))
})
