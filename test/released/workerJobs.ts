/** The commands of `worker.ts` for scheduled jobs. */
import type * as Effects from "effect"
import type * as Package from "effect-lock"
import type * as MemoryLock from "effect-lock/layers/Memory"
import type * as Testing from "effect/testing"
import type { Load } from "./workerFencesAndMarks.ts"
import type { Answering, Answers, Asked } from "./workerProtocol.ts"

/** Runs an effect on the locks at a URL. */
type RunOn = <A, E>(url: string, self: Effects.Effect.Effect<A, E, Package.LockBackend>) => Promise<A>

interface Scheduled {
  readonly fiber: Effects.Fiber.Fiber<unknown, unknown>
  readonly outcome: Effects.Deferred.Deferred<Answers["outcome"]>
  readonly finished: Effects.Deferred.Deferred<void>
}

export const answeringJobs = async (
  load: Load,
  runOn: RunOn
): Promise<Answering<"end" | "outcome" | "schedule" | "tick">> => {
  const { Deferred, Duration, Effect, Fiber, Layer, Logger, Option, Schedule } = await load<typeof Effects>("effect")
  const { Job, LockBackend } = await load<typeof Package>("effect-lock")

  /** A cron schedule whose only tick is that whole second. */
  const only = (due: number) => {
    const at = new Date(due)
    return Schedule.cron(`${at.getUTCSeconds()} ${at.getUTCMinutes()} ${at.getUTCHours()} * * *`, "UTC").pipe(
      Schedule.while(({ now }) => now < due)
    )
  }
  // A machine may be a minute late for its tick.
  const options = { atMostFor: "10 minutes", atLeastFor: "2 minutes", ttl: "2 minutes" } as const

  const jobs = new Map<string, Scheduled>()
  const jobOf = ({ key, url }: Asked["outcome"]): Scheduled => jobs.get(`${url} ${key}`)!

  return {
    schedule: ({ due, key, url }) =>
      runOn(
        url,
        Effect.gen(function*() {
          const [outcome, finished] = [yield* Deferred.make<Answers["outcome"]>(), yield* Deferred.make<void>()]
          const run = Effect.andThen(Deferred.succeed(outcome, "runs"), Deferred.await(finished))
          const fiber = yield* Job.schedule(run, key, only(due), options).pipe(
            Effect.ensuring(Deferred.succeed(outcome, "skips")),
            Effect.forkDetach({ startImmediately: true })
          )
          jobs.set(`${url} ${key}`, { fiber, outcome, finished })
          yield* Effect.yieldNow
          return { isInTime: (yield* Effect.sync(Date.now)) < due }
        })
      ),
    outcome: (asked) => Effect.runPromise(Deferred.await(jobOf(asked).outcome)),
    end: ({ how, ...asked }) => {
      const { fiber, finished } = jobOf(asked)
      return Effect.runPromise(Effect.asVoid(
        how === "stop"
          ? Fiber.interrupt(fiber)
          : Effect.andThen(Deferred.succeed(finished, undefined), Fiber.join(fiber))
      ))
    },
    tick: async ({ due, found }) => {
      const { TestClock } = await load<typeof Testing>("effect/testing")
      const Memory = await load<typeof MemoryLock>("effect-lock/layers/Memory")
      const key = "nightly"
      const program = Effect.gen(function*() {
        yield* TestClock.setTime(due - 1000)
        const backend = yield* LockBackend
        const other = { key, ownerId: found ?? "", budget: Duration.seconds(20) }
        if (found !== undefined) {
          yield* backend.tryAcquire({ ...other, ttl: Duration.minutes(2), metadata: {}, willWait: false })
        }
        const runs: Array<string> = []
        const run = Effect.map(Job.assertGuarded(key), ({ ownerId }) => runs.push(ownerId))
        yield* Effect.forkChild(Job.schedule(run, key, only(due), options), { startImmediately: true })
        yield* TestClock.adjust("10 seconds")
        yield* backend.release({ ...other, handle: Option.none(), unanswered: false })
        yield* TestClock.adjust("1 minute")
        return runs
      })
      return Effect.runPromise(
        Effect.provide(program, Layer.provideMerge(Memory.layer(), Layer.merge(TestClock.layer(), Logger.layer([]))))
      )
    }
  }
}
