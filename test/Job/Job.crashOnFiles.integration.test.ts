/** File locks detect a dead holder. With `ifCrashed: "skip"`, that must not let a killed run start again. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Clock, Context, Effect, Layer, Option } from "effect"
import { Job, Lock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { globSync, readFileSync } from "node:fs"
import { deathIsProvable, kill, start } from "../support/children.ts"
import { folder, run } from "../support/commandLine.ts"
import { present, startVersion } from "../support/released/versions.ts"
import { settableClock } from "../support/wrongClocks.ts"

const key = "invoices"
const minute = 60_000
const skip = { atMostFor: "1 hour", atLeastFor: "1 hour", ifCrashed: "skip" } as const

const freshUrl = Effect.map(folder, (at) => `file://${at}/locks` as const)

/** Kills a process during its `Job.guard`, which has an `atLeastFor` of an hour and a ttl of two. */
const afterCrash = Effect.fnUntraced(function*(ifCrashed: "again" | "skip") {
  const url = yield* freshUrl
  const worker = yield* Effect.provide(startVersion(present), NodeServices.layer)
  const { ownerId } = yield* worker.send("guardJob", { url, key, ifCrashed, innerKey: "inner" })
  yield* worker.send("take", { url, key: "other", ttl: 60 * minute, wait: 0 })
  yield* worker.kill
  const { clock, set: setClockAhead } = settableClock(yield* Clock.Clock)
  const locks = yield* Effect.provideService(Layer.build(FromUrl.layer(url)), Clock.Clock, clock)
  const onFiles = Effect.provide(Context.add(locks, Clock.Clock, clock))
  const runsAgain = onFiles(Effect.map(Job.guard(Effect.void, key, skip), Option.isSome))
  return { url, ownerId, onFiles, runsAgain, setClockAhead }
})

describe.skipIf(!deathIsProvable)("a job on file locks whose process is killed", { concurrent: true }, () => {
  it.live("is run again at once by default", () =>
    Effect.gen(function*() {
      assert.isTrue(yield* (yield* afterCrash("again")).runsAgain)
    }))

  it.live("is skipped until atLeastFor ends with ifCrashed: skip, while the process's other locks are free", () =>
    Effect.gen(function*() {
      const { onFiles, runsAgain, setClockAhead } = yield* afterCrash("skip")
      assert.isFalse(yield* runsAgain)
      assert.deepStrictEqual(yield* onFiles(Effect.forEach(["inner", "other"], (key) => Lock.inspect(key))), [[], []])
      setClockAhead(45 * minute)
      assert.isFalse(yield* runsAgain)
      setClockAhead(60 * minute)
      assert.isTrue(yield* runsAgain)
    }))

  it.live("shows in inspect meanwhile, and is run again after break --now", () =>
    Effect.gen(function*() {
      const { ownerId, runsAgain, url } = yield* afterCrash("skip")
      const env = { EFFECT_LOCK_URL: url }
      assert.include((yield* run(["inspect", "--json", key], { env })).stdout, `"ownerId":"${ownerId}"`)
      assert.strictEqual((yield* run(["break", "--now", key, ownerId], { env })).code, 0)
      assert.isTrue(yield* runsAgain)
    }))

  it.live.each([["again", "runs"], ["skip", "misses"]] as const)(
    "with ifCrashed: %s, the next process of a schedule in async code %s the tick",
    ([ifCrashed, outcome]) =>
      Effect.gen(function*() {
        const [script, url] = [import.meta.resolve("./scheduledJob.ts"), yield* freshUrl]
        const first = yield* start(script, [url, ifCrashed])
        const [due = ""] = yield* first.expect("runs")
        yield* kill([first])
        const second = yield* start(script, [url, ifCrashed, due])
        assert.deepStrictEqual(yield* second.hear, [outcome, due])
      }).pipe(Effect.provide(NodeServices.layer))
  )
})

it.live("only the record of the guarded run has a crashCooldown, and not the cooldown that follows it", () =>
  Effect.gen(function*() {
    const url = yield* freshUrl
    const latest = Effect.sync(() => {
      const file = globSync(`${new URL(url).pathname}/n-/l-${key}/g*`).sort().at(-1)!
      return JSON.parse(readFileSync(file, "utf8")).crashCooldown
    })
    // A release in the background runs in the acquisition's context. The closing layer waits for it.
    const during = yield* Effect.provide(Job.guard(latest, key, { ...skip, awaitRelease: false }), FromUrl.layer(url))
    assert.deepStrictEqual([during, yield* latest], [Option.some(60 * minute), undefined])
  }))
