/** A runner loses a real server as its run ends, and gets it back only after that run's cooldown. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Context, Deferred, Effect, Layer, Logger } from "effect"
import { Job, LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { isRecordKey } from "../../src/internal/job/storage/format.ts"
import { immediately } from "../support/immediately.ts"
import { relayedUrl } from "../support/servers/relay.ts"
import { urls } from "../support/servers/urls.ts"
import { type Service, unreachable } from "../support/stubBackend.ts"
import { until } from "../support/until.ts"
import { clockFrom } from "../support/wrongClocks.ts"

const due = Date.UTC(2026, 10, 21, 2)
// The shortest `atLeastFor` with which the late release gets its full cooldown of seven seconds.
const options = { atMostFor: "1 hour", atLeastFor: 14_000, ttl: "1 hour", catchUp: "1 hour" } as const

const connect = (url: string) =>
  Effect.map(Layer.build(FromUrl.layer(url as FromUrl.LockUrl)), Context.get(LockBackend))

/** Starts an instance, and returns its log. */
const begin = Effect.fnUntraced(function*(service: Service, clock: Clock.Clock, work: Effect.Effect<unknown>) {
  const lines: Array<string> = []
  yield* Job.schedule(work, "k", Job.every("1 hour"), options).pipe(
    Effect.provideService(LockBackend, service),
    Effect.provideService(Clock.Clock, clock),
    Effect.provide(Logger.layer([Logger.make(({ message }) => void lines.push(String(message)))])),
    Effect.forkScoped(immediately)
  )
  return lines
})

describe("a release after an outage at the end of a run", { concurrent: true }, () => {
  for (const { isInstalled, scheme, url } of urls.filter(({ scheme }) => ["postgres", "redis"].includes(scheme))) {
    it.live.skipIf(!isInstalled)(
      `frees the job on ${scheme}, and a standby that can't read the record does not repeat the tick`,
      () =>
        Effect.gen(function*() {
          const direct = yield* url
          const way = yield* relayedUrl(direct)
          const [runner, real] = [yield* connect(way.url), yield* connect(direct)]
          const runs: Array<string> = []
          const mayEnd = yield* Deferred.make<void>()
          const workOf = (name: string) => Effect.andThen(Effect.sync(() => runs.push(name)), Deferred.await(mayEnd))
          const clock = yield* clockFrom(due - 100)
          const lines = yield* begin(runner, clock, workOf("runner"))
          yield* until("the run begins", () => runs.length > 0)

          // The standby loses the record once it has begun to poll the lock.
          const refusedBy: Array<string> = []
          const standby = yield* LockBackend.make({
            ...real,
            inspect: (request) =>
              isRecordKey(request.key) && refusedBy.length > 0
                ? Effect.fail(unreachable("inspect"))
                : real.inspect(request),
            tryAcquire: (request) =>
              Effect.tap(
                real.tryAcquire(request),
                (reply) =>
                  Effect.sync(() =>
                    reply._tag === "Held" && refusedBy.push(...reply.holders.map(({ ownerId }) => ownerId))
                  )
              )
          })
          yield* begin(standby, clock, workOf("standby"))
          yield* until("the standby polls", () => refusedBy.length > 0)

          way.refuse()
          yield* Deferred.succeed(mayEnd, undefined)
          yield* until("the release has failed", () => lines.some((line) => line.includes("could not release")))
          const cooldownEnd = Math.max(
            due + options.atLeastFor,
            clock.currentTimeMillisUnsafe() + options.atLeastFor / 2
          )
          yield* until("the cooldown is over", () => clock.currentTimeMillisUnsafe() > cooldownEnd)
          way.accept()
          yield* until("the lock is released", () => refusedBy.at(-1)!.startsWith("closed:") || runs.length > 1)
          assert.deepStrictEqual(runs, ["runner"])

          assert.strictEqual(yield* Effect.provideService(Job.rerun("k"), LockBackend, runner), "Requested")
          yield* until("the runner runs the job again", () => runs.length > 1)
          assert.deepStrictEqual(runs, ["runner", "runner"])
        })
    )
  }
})
