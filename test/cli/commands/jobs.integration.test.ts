/** What an operator sees of a scheduled job, and `rerun`. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Layer, Logger, Schedule } from "effect"
import { Job } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { files, run } from "../../support/commandLine.ts"
import { immediately } from "../../support/immediately.ts"
import { until } from "../../support/until.ts"
import { clockFrom } from "../../support/wrongClocks.ts"

const hour = 3_600_000
// File locks expire by the reader's clock. So the machines are ahead of the command line.
const due = new Date(Math.ceil(Date.now() / hour + 2) * hour)
const daily = Schedule.cron(`0 ${due.getUTCHours()} * * *`, "UTC")

describe("a job on the command line", () => {
  it.live("inspect shows how a job's last tick ended, and rerun runs it again", () =>
    Effect.gen(function*() {
      const env = yield* files
      const runJobs = (...args: ReadonlyArray<string>) => run(args, { env })
      const lines: Array<string> = []
      /** Until the scope ends. */
      const machine = Effect.fn(function*(sinceDue: number, work: Effect.Effect<unknown, string>) {
        const locks = yield* Layer.build(FromUrl.layer(env.EFFECT_LOCK_URL as FromUrl.LockUrl))
        const clock = yield* clockFrom(due.getTime() + sinceDue)
        yield* Job.schedule(work, "a job", daily, { atMostFor: "10 minutes" }).pipe(
          Effect.provideContext(locks),
          Effect.provideService(Clock.Clock, clock),
          Effect.provide(Logger.layer([Logger.make(({ message }) => void lines.push(String(message)))])),
          Effect.forkScoped(immediately)
        )
      })
      const tick = `job "a job": its tick of ${due.toISOString()}`
      const unknown = yield* runJobs("rerun", "a job")
      assert.deepStrictEqual(
        [unknown.code, unknown.stdout],
        [1, "job \"a job\" has no record of a tick: nothing was done\n"]
      )

      yield* Effect.scoped(Effect.gen(function*() {
        yield* machine(-1000, Effect.fail("no"))
        yield* until("it has failed", () => lines.some((line) => line.includes("job \"a job\" failed")))
      }))
      const [words, json, list] = yield* Effect.all(
        [runJobs("inspect", "a job"), runJobs("inspect", "--json", "a job"), runJobs("list", "--json")],
        { concurrency: 3 }
      )
      assert.include(words.stdout, `${tick} failed at ${due.toISOString().slice(0, 15)}`)
      assert.include(words.stdout, `again: effect-lock rerun --url ${env.EFFECT_LOCK_URL} --namespace '' 'a job'\n`)
      assert.include(JSON.parse(json.stdout).job, {
        tick: due.toISOString(),
        state: "failed",
        starts: 1,
        lastSuccess: null
      })
      assert.include(words.stdout, "No success is recorded")
      assert.strictEqual(JSON.parse(list.stdout).key, "a job")
      const rerun = yield* runJobs("rerun", "--json", "a job")
      assert.deepStrictEqual([rerun.code, JSON.parse(rerun.stdout)], [0, { key: "a job", answer: "Requested" }])
      assert.include((yield* runJobs("inspect", "a job")).stdout, `${tick} is to run again`)

      let isRunning = false
      yield* Effect.scoped(Effect.gen(function*() {
        yield* machine(7 * hour, Effect.andThen(Effect.sync(() => isRunning = true), Effect.never))
        yield* until("it runs again", () => isRunning)
        const [running, refused] = yield* Effect.all([runJobs("inspect", "a job"), runJobs("rerun", "a job")], {
          concurrency: 2
        })
        assert.include(running.stdout, `${tick} is running since`)
        assert.deepStrictEqual([refused.code, refused.stdout], [1, "job \"a job\" is running: nothing was done\n"])
      }))
      assert.include((yield* runJobs("inspect", "a job")).stdout, `is free\n${tick} was cut short`)

      yield* runJobs("rerun", "a job")
      const job = Effect.map(runJobs("inspect", "--json", "a job"), ({ stdout }) => JSON.parse(stdout).job)
      const { lastSuccess, recordedAt } = yield* Effect.scoped(Effect.andThen(
        machine(8 * hour, Effect.void),
        until("the job has run", job, (lastTick) => lastTick?.state === "succeeded")
      ))
      assert.strictEqual(lastSuccess, recordedAt)
    }))
})
