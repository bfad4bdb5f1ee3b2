/** A job whose server does not answer must not delay the stop of work that has lost the lock around that job. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Layer } from "effect"
import { Job, Lock, type LockBackend, LockLost } from "effect-lock"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { logged } from "../support/logged.ts"
import { backend } from "../support/stubBackend.ts"

const { never, sleep } = Effect

/** A backend that answers nothing from 6 s on. A lease from 0 s is lost at 28.5 s, and expires at 30 s. */
const cutOff = backend((real) => {
  const unlessCutOff = <A, E>(request: Effect.Effect<A, E>) =>
    Effect.flatMap(Clock.currentTimeMillis, (now) => now < 6000 ? request : never)
  return {
    tryAcquire: (request) => unlessCutOff(real.tryAcquire(request)),
    renew: (request) => unlessCutOff(real.renew(request)),
    release: (request) => unlessCutOff(real.release(request))
  }
})

const ticks = Job.every("1 hour", { offset: "5 seconds" })
const options = { atMostFor: "5 minutes", retries: 2 } as const
type Run = Effect.Effect<unknown, string>

const jobs: Record<string, (run: Run) => Effect.Effect<unknown, unknown, LockBackend>> = {
  "Job.layer": (run) => Layer.launch(Job.layer(run, "inner", ticks, options)),
  "Job.schedule": (run) => Job.schedule(run, "inner", ticks, options)
}

const runs: Record<string, Run> = {
  "is going on": never,
  "has just succeeded": sleep("23 seconds"),
  "has just failed": Effect.delay(Effect.fail("the vendor is down"), "23 seconds")
}

/** When a finalizer around `job` runs, in milliseconds. */
const timeOfFinalizer = Effect.fnUntraced(function*(job: Effect.Effect<unknown, unknown, LockBackend>) {
  const { provide } = yield* cutOff
  let stoppedAt = NaN
  const work = Effect.ensuring(job, Effect.map(Clock.currentTimeMillis, (now) => void (stoppedAt = now)))
  let error: unknown
  const noted = Effect.map(Effect.flip(provide(Lock.guard(work, "outer"))), (failure) => error = failure)
  const fiber = yield* Effect.forkChild(logged(noted), immediately)
  yield* TestClock.adjust("2 minutes")
  yield* Fiber.join(fiber)
  assert.instanceOf(error, LockLost)
  return stoppedAt
})

describe.each(Object.keys(jobs))("a finalizer around %s", (job) => {
  it.effect.each(Object.keys(runs))(
    "runs before the outer lock expires if the run %s",
    (run) => Effect.map(timeOfFinalizer(jobs[job]!(runs[run]!)), (time) => assert.closeTo(time, 28_700, 200))
  )

  it.effect("waits for the run's own finalizers", () =>
    Effect.map(
      timeOfFinalizer(jobs[job]!(Effect.ensuring(never, sleep("3 seconds")))),
      (time) => assert.closeTo(time, 31_700, 200)
    ))
})
